package litmus;

import static org.openjdk.jcstress.annotations.Expect.ACCEPTABLE_INTERESTING;

import java.util.Arrays;
import org.openjdk.jcstress.annotations.Actor;
import org.openjdk.jcstress.annotations.Arbiter;
import org.openjdk.jcstress.annotations.JCStressTest;
import org.openjdk.jcstress.annotations.Outcome;
import org.openjdk.jcstress.annotations.State;
import org.openjdk.jcstress.infra.results.III_Result;
import org.openjdk.jcstress.infra.results.II_Result;
import org.openjdk.jcstress.infra.results.J_Result;

/** A store changes only its own field or element, although data travels in larger units. */
public final class Neighbours {
  private Neighbours() {}

  /** Adjacent bytes keep the stores of their writers. */
  @JCStressTest
  @State
  @Outcome(id = "1, 2", expect = ACCEPTABLE_INTERESTING)
  public static class Bytes {

    final byte[] bytes = new byte[100];

    @Actor
    public void first() {
      Delay.random();
      bytes[50] = 1;
    }

    @Actor
    public void second() {
      Delay.random();
      bytes[51] = 2;
    }

    @Arbiter
    public void check(II_Result r) {
      r.r1 = bytes[50];
      r.r2 = bytes[51];
    }
  }

  /** An acquire does not undo a store that its thread has made before. */
  @JCStressTest
  @State
  @Outcome(id = "1, 2, 0", expect = ACCEPTABLE_INTERESTING)
  @Outcome(id = "1, 2, 1", expect = ACCEPTABLE_INTERESTING)
  public static class FieldsAcrossAnAcquire {

    byte own;
    byte other;
    volatile int flag;

    @Actor
    public void acquirer(III_Result r) {
      own = 1;
      Delay.random();
      r.r3 = flag;
    }

    @Actor
    public void releaser() {
      Delay.random();
      other = 2;
      flag = 1;
    }

    @Arbiter
    public void check(III_Result r) {
      r.r1 = own;
      r.r2 = other;
    }
  }

  /** Bulk operations write only their own range. */
  @JCStressTest
  @State
  @Outcome(id = "50, 100", expect = ACCEPTABLE_INTERESTING)
  public static class Ranges {

    final short[] values = new short[100];

    @Actor
    public void filler() {
      Delay.random();
      Arrays.fill(values, 0, 50, (short) 1);
    }

    @Actor
    public void copier() {
      short[] twos = new short[50];
      Arrays.fill(twos, (short) 2);
      Delay.random();
      System.arraycopy(twos, 0, values, 50, 50);
    }

    @Arbiter
    public void check(II_Result r) {
      for (int i = 0; i < 50; i++) {
        r.r1 += values[i];
        r.r2 += values[50 + i];
      }
    }
  }

  /** Racing stores to a long do not mix their bytes, which is more than Java promises. */
  @JCStressTest
  @State
  @Outcome(id = "-1", expect = ACCEPTABLE_INTERESTING)
  @Outcome(id = "72340172838076673", expect = ACCEPTABLE_INTERESTING)
  public static class HalvesOfALong {

    final long[] values = new long[100];

    @Actor
    public void first() {
      Delay.random();
      values[50] = -1;
    }

    @Actor
    public void second() {
      Delay.random();
      values[50] = 0x0101010101010101L;
    }

    @Arbiter
    public void check(J_Result r) {
      r.r1 = values[50];
    }
  }
}
