package litmus;

import static org.openjdk.jcstress.annotations.Expect.ACCEPTABLE_INTERESTING;

import org.openjdk.jcstress.annotations.Actor;
import org.openjdk.jcstress.annotations.JCStressTest;
import org.openjdk.jcstress.annotations.Outcome;
import org.openjdk.jcstress.annotations.State;
import org.openjdk.jcstress.infra.results.III_Result;
import org.openjdk.jcstress.infra.results.L_Result;

/**
 * A thread that gets an object through a race sees what its final fields had after construction.
 */
public final class Finals {
  private Finals() {}

  /** The outcome is -1 if the reader has come too early. */
  @JCStressTest
  @State
  @Outcome(id = "-1, -1, -1", expect = ACCEPTABLE_INTERESTING)
  @Outcome(id = "1, 2, 3", expect = ACCEPTABLE_INTERESTING)
  public static class OfAllKinds {

    static final class Part {
      int value;
    }

    static final class Whole {
      final int number;
      final Part part = new Part();
      final int[] array = new int[100];

      Whole(int number) {
        this.number = number;
        part.value = 2;
        array[50] = 3;
      }
    }

    Whole whole;

    @Actor
    public void writer() {
      Delay.random();
      whole = new Whole(1);
      Delay.letRace();
    }

    @Actor
    public void reader(III_Result r) {
      Delay.random();
      Delay.letRace();
      Whole seen = whole;
      r.r1 = seen == null ? -1 : seen.number;
      r.r2 = seen == null ? -1 : seen.part.value;
      r.r3 = seen == null ? -1 : seen.array[50];
    }
  }

  /** Strings rely on this guarantee. */
  @JCStressTest
  @State
  @Outcome(id = "null", expect = ACCEPTABLE_INTERESTING)
  @Outcome(id = "aaa", expect = ACCEPTABLE_INTERESTING)
  public static class OfAString {

    String text;

    @Actor
    public void writer() {
      Delay.random();
      text = "a".repeat(3);
      Delay.letRace();
    }

    @Actor
    public void reader(L_Result r) {
      Delay.random();
      Delay.letRace();
      r.r1 = text;
    }
  }
}
