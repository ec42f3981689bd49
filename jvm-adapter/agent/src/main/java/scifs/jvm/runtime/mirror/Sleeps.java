package scifs.jvm.runtime.mirror;

import scifs.jvm.runtime.Native;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.monitor.ThreadContext;
import scifs.jvm.runtime.monitor.ThreadFields;

/**
 * Prolongs a sleep until the other threads have had the time that they would have had in one JVM.
 *
 * <p>Programs assume that a thread has begun its task after a short sleep. MALLET, for one, takes a
 * worker that has not begun after 30 ms for one that has finished. Here the worker may still be
 * waiting for its classes or its input. If a thread may have handed over a task, its next sleep
 * therefore lasts until no JVM has any {@link Latecomers}.
 */
public final class Sleeps {
  /** Each thread gets this part of the sleep, as it would on a busy machine. */
  private static final int SLEEP_PER_QUOTA = 8;

  private static final long QUOTA_NANOS_MAX = 10_000_000;
  private static final long PAUSE_NANOS_MAX = 50_000_000;

  /** A thread can wake one in a JVM that has just been asked, so one round is not enough. */
  private static final int CLEAR_ROUNDS = 2;

  /** Waiting adds to a debt that shrinks as time passes, so that it takes at most half of that. */
  private static final int DEBT_PER_WAIT = 2;

  /**
   * The debt may reach this many times the sleep. A cold JVM can need seconds for its first task.
   */
  private static final int CREDIT_PER_SLEEP = 400;

  private static final long CREDIT_NANOS_MAX = 8_000_000_000L;

  /** To give up sooner than this is normal for a loop that sleeps very briefly. */
  private static final long WARNING_NANOS = 1_000_000_000;

  /** All threads share the debt. A race on it only changes how long they sleep. */
  private static volatile long debtPaidAt = System.nanoTime();

  private static volatile boolean hasWarned;

  /**
   * One thread watches the latecomers for all that have slept, with the largest of their quotas.
   */
  private static final Rounds WATCHES = new Rounds();

  private Sleeps() {}

  /** Follows the JVM's own sleep. */
  public static void finish() {
    ThreadContext context = ThreadContext.of(Thread.currentThread());
    context.isOversleeping = true;
    // Submitting a task to a pool synchronizes on nothing shared, but may still have delayed it.
    long delays = Latecomers.delays();
    context.mayHaveHandedOver |= delays != context.delaysAtLastSleep;
    context.delaysAtLastSleep = delays;
    try {
      if (context.mayHaveHandedOver && Peers.answering() > 0 && !Thread.holdsLock(Heap.LOCK)) {
        prolong(context);
      }
      Coherence.catchUpWithFlags(context.mayHaveHandedOver);
    } finally {
      context.isOversleeping = false;
      context.mayHaveHandedOver = false;
    }
  }

  private static void prolong(ThreadContext context) {
    long start = System.nanoTime();
    long slept = start - context.sleepStart;
    long debt = Math.max(0, debtPaidAt - start);
    long credit = Math.min(CREDIT_NANOS_MAX / CREDIT_PER_SLEEP, slept) * CREDIT_PER_SLEEP;
    if (debt < credit) {
      long quota = Math.max(1, Math.min(QUOTA_NANOS_MAX, slept / SLEEP_PER_QUOTA));
      long limit = credit - debt;
      boolean isClear =
          WATCHES.join(quota, limit, largest -> awaitLatecomers(context, largest, start + limit));
      long now = System.nanoTime();
      if (!isClear && !ThreadFields.isInterrupted(context.thread)) {
        warnIfLong(context.thread, now - start);
      }
      long paidAt = Math.max(start, debtPaidAt) + DEBT_PER_WAIT * (now - start);
      // Many threads that have waited at once must not use up the credit of longer sleeps.
      debtPaidAt = Math.max(debtPaidAt, Math.min(paidAt, now + credit));
    }
  }

  /** Returns false if the deadline has passed, or the thread has been interrupted. */
  private static boolean awaitLatecomers(ThreadContext context, long quota, long deadline) {
    long start = System.nanoTime();
    int clearRounds = 0;
    while (clearRounds < CLEAR_ROUNDS && !ThreadFields.isInterrupted(context.thread)) {
      int count = 0;
      for (int rank = 0; rank < Peers.answering(); rank++) {
        count +=
            rank == Peers.rank()
                ? Latecomers.count(context.page(), start, quota)
                : Requests.countLatecomers(rank, start, quota);
      }
      long now = System.nanoTime();
      if (count == 0) {
        clearRounds++;
      } else if (now - deadline < 0) {
        clearRounds = 0;
        Requests.pause(Math.min(PAUSE_NANOS_MAX, quota + (now - start) / 4));
      } else {
        return false;
      }
    }
    return clearRounds == CLEAR_ROUNDS;
  }

  private static void warnIfLong(Thread thread, long waited) {
    if (waited >= WARNING_NANOS && !hasWarned) {
      hasWarned = true;
      Native.warn(
          "scifs: a sleep of the thread \""
              + thread.getName()
              + "\" has ended although SciFS is still delaying other threads; if the program relies"
              + " on their progress, keep them in one JVM with --place");
    }
  }
}
