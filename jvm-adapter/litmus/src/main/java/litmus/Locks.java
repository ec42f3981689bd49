package litmus;

import static org.openjdk.jcstress.annotations.Expect.ACCEPTABLE_INTERESTING;

import java.util.concurrent.locks.Lock;
import java.util.concurrent.locks.ReentrantLock;
import org.openjdk.jcstress.annotations.Actor;
import org.openjdk.jcstress.annotations.JCStressTest;
import org.openjdk.jcstress.annotations.Outcome;
import org.openjdk.jcstress.annotations.State;
import org.openjdk.jcstress.infra.results.II_Result;

/** Monitors and locks exclude each other's holders, and pass on what those have written. */
public final class Locks {
  private Locks() {}

  /** The monitor is in the object that it protects. */
  @JCStressTest
  @State
  @Outcome(id = "1, 2", expect = ACCEPTABLE_INTERESTING)
  @Outcome(id = "2, 1", expect = ACCEPTABLE_INTERESTING)
  public static class MonitorOfTheObject {
    int count;

    @Actor
    public void first(II_Result r) {
      r.r1 = increment();
    }

    @Actor
    public void second(II_Result r) {
      r.r2 = increment();
    }

    private synchronized int increment() {
      int next = count + 1;
      Delay.random();
      count = next;
      return next;
    }
  }

  /** The monitor is that of a plain object, and protects an element. */
  @JCStressTest
  @State
  @Outcome(id = "1, 2", expect = ACCEPTABLE_INTERESTING)
  @Outcome(id = "2, 1", expect = ACCEPTABLE_INTERESTING)
  public static class MonitorOfAnotherObject {
    final Object lock = new Object();
    final int[] counts = new int[100];

    @Actor
    public void first(II_Result r) {
      r.r1 = increment();
    }

    @Actor
    public void second(II_Result r) {
      r.r2 = increment();
    }

    private int increment() {
      synchronized (lock) {
        int next = counts[50] + 1;
        Delay.random();
        counts[50] = next;
        return next;
      }
    }
  }

  /** The monitor is that of the array that it protects. */
  @JCStressTest
  @State
  @Outcome(id = "1, 2", expect = ACCEPTABLE_INTERESTING)
  @Outcome(id = "2, 1", expect = ACCEPTABLE_INTERESTING)
  public static class MonitorOfAnArray {
    final int[] counts = new int[100];

    @Actor
    public void first(II_Result r) {
      r.r1 = increment();
    }

    @Actor
    public void second(II_Result r) {
      r.r2 = increment();
    }

    private int increment() {
      synchronized (counts) {
        int next = counts[50] + 1;
        Delay.random();
        counts[50] = next;
        return next;
      }
    }
  }

  /** The lock consists of atomic operations and parking. */
  @JCStressTest
  @State
  @Outcome(id = "1, 2", expect = ACCEPTABLE_INTERESTING)
  @Outcome(id = "2, 1", expect = ACCEPTABLE_INTERESTING)
  public static class Reentrant {
    final Lock lock = new ReentrantLock();
    int count;

    @Actor
    public void first(II_Result r) {
      r.r1 = increment();
    }

    @Actor
    public void second(II_Result r) {
      r.r2 = increment();
    }

    private int increment() {
      lock.lock();
      try {
        int next = count + 1;
        Delay.random();
        count = next;
        return next;
      } finally {
        lock.unlock();
      }
    }
  }

  /** No notification is lost. The outcome says whether the consumer has waited, and what it got. */
  @JCStressTest
  @State
  @Outcome(id = "0, 1", expect = ACCEPTABLE_INTERESTING)
  @Outcome(id = "1, 1", expect = ACCEPTABLE_INTERESTING)
  public static class WaitAndNotify {

    final int[] data = new int[100];
    boolean isReady;

    @Actor
    public void producer() {
      Delay.random();
      data[50] = 1;
      synchronized (this) {
        isReady = true;
        notifyAll();
      }
    }

    @Actor
    public void consumer(II_Result r) {
      r.r2 = data[50];
      Delay.random();
      synchronized (this) {
        while (!isReady) {
          r.r1 = 1;
          try {
            wait();
          } catch (InterruptedException e) {
            throw new IllegalStateException(e);
          }
        }
      }
      r.r2 = data[50];
    }
  }
}
