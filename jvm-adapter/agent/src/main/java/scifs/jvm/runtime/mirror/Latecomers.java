package scifs.jvm.runtime.mirror;

import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.atomic.AtomicLong;
import scifs.jvm.runtime.Native;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.heap.ServiceThread;
import scifs.jvm.runtime.monitor.Epochs;
import scifs.jvm.runtime.monitor.ThreadContext;

/**
 * Watches this JVM's threads on behalf of one that has slept; see {@link Sleeps}. A thread is
 * <em>late</em> until it has run its own code for a quota of CPU time, unless it is blocked.
 */
public final class Latecomers {
  /** A new thread that has not called the adapter within this time is running its own code. */
  private static final long UNIDENTIFIED_NANOS = 100_000_000;

  /** A thread that keeps returning to a wait, as a timer does, needs no more time. */
  private static final int WAITS_MAX = 4;

  /** In a count, a delay weighs more than all late threads, so the two cannot cancel each other. */
  private static final int DELAY_WEIGHT = 1 << 20;

  // A thread or a task is delayed until it runs, so its delay may end in another JVM.
  private static final AtomicLong DELAYS_BEGUN = new AtomicLong();
  private static final AtomicLong DELAYS_ENDED = new AtomicLong();

  /** The latest watch of each sleeper, by its page for parking. */
  private static final Map<Long, Latecomers> BY_SLEEPER = new HashMap<>();

  /** What is known about a thread. */
  private static final class Sample {
    long ownNanos = -1;
    long fetches;
    long earnedNanos;

    /** How often the thread has run and then waited again. */
    int waits;

    boolean hasHadTurn;

    void update(long newOwnNanos, long newFetches, boolean isBlocked) {
      // In plain Java, the thread would find most of its classes loaded already.
      if (ownNanos < 0 || newFetches != fetches) {
        earnedNanos = 0;
        waits = 0;
      } else if (newOwnNanos != ownNanos) {
        earnedNanos += newOwnNanos - ownNanos;
        waits += isBlocked ? 1 : 0;
      }
      ownNanos = newOwnNanos;
      fetches = newFetches;
    }
  }

  /** By the kernel's ID of the thread. */
  private final Map<Integer, Sample> samples = new HashMap<>();

  private final long sleepEnd;
  private final long quotaNanos;

  private Latecomers(long sleepEnd, long quotaNanos) {
    this.sleepEnd = sleepEnd;
    this.quotaNanos = quotaNanos;
  }

  public static void beginDelay() {
    DELAYS_BEGUN.incrementAndGet();
  }

  public static void endDelay() {
    DELAYS_ENDED.incrementAndGet();
  }

  /** Returns how many threads and tasks this JVM has delayed so far. */
  static long delays() {
    return DELAYS_BEGUN.get();
  }

  /**
   * Returns the number of late threads, including the balance of delays. Only the sum over all JVMs
   * has a meaning. A sleep is identified by its thread's page and by the time at which it ended.
   */
  static int count(long sleeper, long sleepEnd, long quotaNanos) {
    synchronized (Heap.LOCK) {
      // A thread that waits for a publication would look blocked, so this waits for it too.
    }
    synchronized (BY_SLEEPER) {
      Latecomers watch = BY_SLEEPER.get(sleeper);
      if (watch == null || watch.sleepEnd != sleepEnd) {
        watch = new Latecomers(sleepEnd, quotaNanos);
        BY_SLEEPER.put(sleeper, watch);
      }
      long ended = DELAYS_ENDED.get();
      int count = (int) (DELAYS_BEGUN.get() - ended) * DELAY_WEIGHT;
      for (ThreadContext context : Epochs.threads()) {
        count += watch.isLate(context) ? 1 : 0;
      }
      return count;
    }
  }

  private boolean isLate(ThreadContext context) {
    if (context.thread instanceof ServiceThread) {
      return false;
    }
    int kernelId = context.activity.kernelId;
    if (kernelId == 0) {
      return context.progress.ageNanos() < UNIDENTIFIED_NANOS;
    }
    samples.putIfAbsent(kernelId, new Sample());
    Sample sample = samples.get(kernelId);
    if (sample.hasHadTurn || context.isSleeping()) {
      sample.hasHadTurn = true;
      return false;
    }
    long ownNanos = context.progress.ownNanos();
    if (ownNanos < 0) {
      return true;
    }
    // A thread that waits for a page or for a processor is in no system call. One that has just
    // run may be in a brief call, unless the program has made it wait.
    boolean isBlocked =
        (ownNanos == sample.ownNanos || context.isWaiting())
            && Native.isBlockedInSystemCall(kernelId);
    sample.update(ownNanos, context.activity.fetches, isBlocked);
    sample.hasHadTurn = sample.earnedNanos >= quotaNanos || sample.waits >= WAITS_MAX;
    return !sample.hasHadTurn && !isBlocked;
  }
}
