package scifs.jvm.runtime.mirror;

import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.atomic.AtomicInteger;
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

  /**
   * The threads that this JVM has asked others to start, less those that it has started for them.
   */
  private static final AtomicInteger STARTING = new AtomicInteger();

  /** The latest watch of each sleeper, by its page for parking. */
  private static final Map<Long, Latecomers> BY_SLEEPER = new HashMap<>();

  /** What the previous look at a thread has found. */
  private static final class Sample {
    long ownNanos = -1;
    long fetches;
    long earnedNanos;
  }

  /** By the kernel's ID of the thread. */
  private final Map<Integer, Sample> samples = new HashMap<>();

  private final long sleepEnd;
  private final long quotaNanos;

  private Latecomers(long sleepEnd, long quotaNanos) {
    this.sleepEnd = sleepEnd;
    this.quotaNanos = quotaNanos;
  }

  public static void beforeRemoteStart() {
    STARTING.incrementAndGet();
  }

  public static void afterRemoteStart() {
    STARTING.decrementAndGet();
  }

  /**
   * Returns the number of late threads, including the balance of starts. Only the sum over all JVMs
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
      int count = STARTING.get();
      for (ThreadContext context : Epochs.threads()) {
        count += watch.isLate(context) ? 1 : 0;
      }
      return count;
    }
  }

  private boolean isLate(ThreadContext context) {
    if (context.thread instanceof ServiceThread || context.isOversleeping) {
      return false;
    }
    int kernelId = context.activity.kernelId;
    if (kernelId == 0) {
      return context.progress.ageNanos() < UNIDENTIFIED_NANOS;
    }
    samples.putIfAbsent(kernelId, new Sample());
    Sample sample = samples.get(kernelId);
    if (sample.earnedNanos >= quotaNanos) {
      return false;
    }
    long ownNanos = context.progress.ownNanos();
    if (ownNanos < 0) {
      return true;
    } else if (ownNanos == sample.ownNanos) {
      // A thread that waits for a page or for a processor is in no system call.
      return !Native.isBlockedInSystemCall(kernelId);
    }
    // In plain Java, the thread would find most of its classes loaded already.
    boolean hasLoaded = context.activity.fetches != sample.fetches;
    boolean startsAnew = sample.ownNanos < 0 || hasLoaded;
    sample.earnedNanos = startsAnew ? 0 : sample.earnedNanos + ownNanos - sample.ownNanos;
    sample.ownNanos = ownNanos;
    sample.fetches = context.activity.fetches;
    return sample.earnedNanos < quotaNanos;
  }
}
