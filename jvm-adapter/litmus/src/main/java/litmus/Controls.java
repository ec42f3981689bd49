package litmus;

import static org.openjdk.jcstress.annotations.Expect.ACCEPTABLE;
import static org.openjdk.jcstress.annotations.Expect.ACCEPTABLE_INTERESTING;

import java.util.Arrays;
import org.openjdk.jcstress.annotations.Actor;
import org.openjdk.jcstress.annotations.Arbiter;
import org.openjdk.jcstress.annotations.JCStressTest;
import org.openjdk.jcstress.annotations.Outcome;
import org.openjdk.jcstress.annotations.State;
import org.openjdk.jcstress.infra.results.II_Result;
import org.openjdk.jcstress.infra.results.I_Result;

/** Shows that the other tests have the conditions in which they can fail. */
public final class Controls {
  private Controls() {}

  /** The outcome is the number of JVMs in which the actors have run. */
  @JCStressTest
  @State
  @Outcome(id = "3", expect = ACCEPTABLE_INTERESTING)
  public static class ActorsAreInDifferentJvms {

    long first;
    long second;
    long third;

    @Actor
    public void first() {
      first = ProcessHandle.current().pid();
    }

    @Actor
    public void second() {
      second = ProcessHandle.current().pid();
    }

    @Actor
    public void third() {
      third = ProcessHandle.current().pid();
    }

    @Arbiter
    public void count(I_Result r) {
      r.r1 = (int) Arrays.stream(new long[] {first, second, third}).distinct().count();
    }
  }

  /** Increments without a lock overlap, and lose one of them. */
  @JCStressTest
  @State
  @Outcome(id = "1, 1", expect = ACCEPTABLE_INTERESTING)
  @Outcome(id = "1, 2", expect = ACCEPTABLE)
  @Outcome(id = "2, 1", expect = ACCEPTABLE)
  public static class UnlockedIncrement {

    volatile int count;

    @Actor
    public void first(II_Result r) {
      r.r1 = increment();
    }

    @Actor
    public void second(II_Result r) {
      r.r2 = increment();
    }

    private int increment() {
      int next = count + 1;
      Delay.random();
      count = next;
      return next;
    }
  }
}
