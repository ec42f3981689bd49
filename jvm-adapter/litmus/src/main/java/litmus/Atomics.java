package litmus;

import static org.openjdk.jcstress.annotations.Expect.ACCEPTABLE;
import static org.openjdk.jcstress.annotations.Expect.ACCEPTABLE_INTERESTING;

import java.lang.invoke.MethodHandles;
import java.lang.invoke.VarHandle;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicIntegerArray;
import java.util.concurrent.atomic.AtomicReference;
import org.openjdk.jcstress.annotations.Actor;
import org.openjdk.jcstress.annotations.JCStressTest;
import org.openjdk.jcstress.annotations.Outcome;
import org.openjdk.jcstress.annotations.State;
import org.openjdk.jcstress.infra.results.II_Result;

/** Atomic operations are atomic across JVMs, and ordered accesses order the plain ones. */
public final class Atomics {
  private Atomics() {}

  /** Each increment of a field gets its own value. */
  @JCStressTest
  @State
  @Outcome(id = "1, 2", expect = ACCEPTABLE_INTERESTING)
  @Outcome(id = "2, 1", expect = ACCEPTABLE_INTERESTING)
  public static class IncrementOfAField {
    final AtomicInteger count = new AtomicInteger();

    @Actor
    public void first(II_Result r) {
      r.r1 = increment();
    }

    @Actor
    public void second(II_Result r) {
      r.r2 = increment();
    }

    private int increment() {
      return count.updateAndGet(value -> {
        Delay.random();
        return value + 1;
      });
    }
  }

  /** Each increment of an element gets its own value. */
  @JCStressTest
  @State
  @Outcome(id = "1, 2", expect = ACCEPTABLE_INTERESTING)
  @Outcome(id = "2, 1", expect = ACCEPTABLE_INTERESTING)
  public static class IncrementOfAnElement {
    final AtomicIntegerArray counts = new AtomicIntegerArray(100);

    @Actor
    public void first(II_Result r) {
      r.r1 = increment();
    }

    @Actor
    public void second(II_Result r) {
      r.r2 = increment();
    }

    private int increment() {
      Delay.random();
      return counts.incrementAndGet(50);
    }
  }

  /** One actor installs its object, and the other sees that completely. */
  @JCStressTest
  @State
  @Outcome(id = "1, 1", expect = ACCEPTABLE_INTERESTING)
  @Outcome(id = "2, 2", expect = ACCEPTABLE_INTERESTING)
  public static class ExchangeOfAReference {

    final AtomicReference<int[]> winner = new AtomicReference<>();

    @Actor
    public void first(II_Result r) {
      r.r1 = offer(1);
    }

    @Actor
    public void second(II_Result r) {
      r.r2 = offer(2);
    }

    private int offer(int value) {
      Delay.random();
      winner.compareAndSet(null, new int[] {value});
      return winner.get()[0];
    }
  }

  /** The flag is an element of another array than the data. */
  @JCStressTest
  @State
  @Outcome(id = "0, 0", expect = ACCEPTABLE_INTERESTING)
  @Outcome(id = "1, 1", expect = ACCEPTABLE_INTERESTING)
  @Outcome(id = "0, 1", expect = ACCEPTABLE)
  public static class ReleaseAndAcquire {

    static final VarHandle ELEMENTS = MethodHandles.arrayElementVarHandle(long[].class);

    final int[] data = new int[100];
    final long[] flags = new long[100];

    @Actor
    public void writer() {
      Delay.random();
      data[50] = 1;
      ELEMENTS.setRelease(flags, 50, 1L);
    }

    @Actor
    public void reader(II_Result r) {
      r.r2 = data[50];
      Delay.random();
      r.r1 = (int) (long) ELEMENTS.getAcquire(flags, 50);
      r.r2 = data[50];
    }
  }
}
