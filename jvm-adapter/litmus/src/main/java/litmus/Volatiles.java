package litmus;

import static org.openjdk.jcstress.annotations.Expect.ACCEPTABLE;
import static org.openjdk.jcstress.annotations.Expect.ACCEPTABLE_INTERESTING;

import org.openjdk.jcstress.annotations.Actor;
import org.openjdk.jcstress.annotations.JCStressTest;
import org.openjdk.jcstress.annotations.Outcome;
import org.openjdk.jcstress.annotations.State;
import org.openjdk.jcstress.infra.results.III_Result;
import org.openjdk.jcstress.infra.results.II_Result;

/**
 * Accesses to volatile fields are sequentially consistent, and order the plain ones around them.
 */
public final class Volatiles {
  private Volatiles() {}

  /** At least one actor sees the store of the other. */
  @JCStressTest
  @State
  @Outcome(id = "1, 1", expect = ACCEPTABLE_INTERESTING)
  @Outcome(id = "0, 1|1, 0", expect = ACCEPTABLE_INTERESTING)
  public static class Dekker {

    volatile int x;
    volatile int y;

    @Actor
    public void first(II_Result r) {
      x = 1;
      Delay.random();
      r.r1 = y;
    }

    @Actor
    public void second(II_Result r) {
      y = 1;
      Delay.random();
      r.r2 = x;
    }
  }

  /** A reader that sees the flag sees the plain field too. */
  @JCStressTest
  @State
  @Outcome(id = "0, 0", expect = ACCEPTABLE_INTERESTING)
  @Outcome(id = "1, 1", expect = ACCEPTABLE_INTERESTING)
  @Outcome(id = "0, 1", expect = ACCEPTABLE)
  public static class GuardsAField {

    int data;
    volatile int flag;

    @Actor
    public void writer() {
      Delay.random();
      data = 1;
      flag = 1;
    }

    @Actor
    public void reader(II_Result r) {
      r.r2 = data;
      Delay.random();
      r.r1 = flag;
      r.r2 = data;
    }
  }

  /** A reader that sees the flag no longer follows the reference that it has loaded before. */
  @JCStressTest
  @State
  @Outcome(id = "0, 0", expect = ACCEPTABLE_INTERESTING)
  @Outcome(id = "1, 1", expect = ACCEPTABLE_INTERESTING)
  @Outcome(id = "0, 1", expect = ACCEPTABLE)
  public static class GuardsAReference {

    static final class Box {
      final int value;

      Box(int value) {
        this.value = value;
      }
    }

    Box box = new Box(0);
    volatile int flag;

    @Actor
    public void writer() {
      Delay.random();
      box = new Box(1);
      flag = 1;
    }

    @Actor
    public void reader(II_Result r) {
      r.r2 = box.value;
      Delay.random();
      r.r1 = flag;
      r.r2 = box.value;
    }
  }

  /**
   * A reader that sees the flag sees an element too. The array is too long to be treated as small.
   */
  @JCStressTest
  @State
  @Outcome(id = "0, 0", expect = ACCEPTABLE_INTERESTING)
  @Outcome(id = "1, 1", expect = ACCEPTABLE_INTERESTING)
  @Outcome(id = "0, 1", expect = ACCEPTABLE)
  public static class GuardsAnElement {

    final int[] data = new int[100];
    volatile int flag;

    @Actor
    public void writer() {
      Delay.random();
      data[50] = 1;
      flag = 1;
    }

    @Actor
    public void reader(II_Result r) {
      r.r2 = data[50];
      Delay.random();
      r.r1 = flag;
      r.r2 = data[50];
    }
  }

  /** The order is transitive, although the reader never synchronizes with the writer. */
  @JCStressTest
  @State
  @Outcome(id = "0, 0, 0", expect = ACCEPTABLE_INTERESTING)
  @Outcome(id = "1, 1, 1", expect = ACCEPTABLE_INTERESTING)
  @Outcome(id = "0, [01], [01]", expect = ACCEPTABLE)
  public static class OrderIsTransitive {

    int field;
    final int[] array = new int[100];
    volatile int written;
    volatile int relayed;

    @Actor
    public void writer() {
      field = 1;
      array[50] = 1;
      written = 1;
    }

    @Actor
    public void relay() {
      Delay.random();
      relayed = written;
    }

    @Actor
    public void reader(III_Result r) {
      r.r2 = field;
      r.r3 = array[50];
      Delay.random();
      Delay.random();
      r.r1 = relayed;
      r.r2 = field;
      r.r3 = array[50];
    }
  }
}
