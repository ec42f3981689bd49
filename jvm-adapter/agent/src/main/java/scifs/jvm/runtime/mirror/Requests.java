package scifs.jvm.runtime.mirror;

import static scifs.jvm.runtime.heap.Heap.U;

import java.util.concurrent.atomic.AtomicLong;
import scifs.jvm.runtime.Native;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.monitor.Parker;
import scifs.jvm.runtime.monitor.ThreadContext;
import scifs.jvm.runtime.object.Jdk;

/**
 * Asks another JVM to share an object or to publish its changes. Requests are the daemon's
 * messages, and the answer is a wakeup, so neither moves a page.
 */
final class Requests {
  /** A request is repeated after this time, because a full queue drops messages. */
  private static final long PATIENCE_NANOS = 1_000_000_000;

  private static final long STALL_POLL_NANOS = 5_000_000;

  /** A thread that has acquired a task starts it within this time, even on a busy machine. */
  private static final long HANDOVER_GAP_NANOS = 20_000_000;

  /** A handover may prolong a sleep by this many times its length, and at most by the patience. */
  private static final int HANDOVER_PER_SLEEP = 50;

  private static final Allowance FOR_STARTS = new Allowance(10);

  /** The main thread of MALLET waits for a third of each round. */
  private static final Allowance FOR_HANDOVERS = new Allowance(2);

  enum Kind {
    /** Share the object. */
    SHARE,
    /** Keep the promise that is on the object. */
    PUBLISH,
    /** Publish if a boolean field has changed. */
    PUBLISH_FLAGS,
    /** Confirm that no thread has synchronized with another JVM for this many nanoseconds. */
    CONFIRM_QUIET,
    /** Grant the claims of the rank in the operand on the arrays that follow. */
    CLAIM,
    /** Publish an array that may be withheld. */
    RETRIEVE,
    STOP
  }

  // The offsets in a request.
  static final int OPERAND = 0;
  static final int PARKER_PAGE = 8;
  static final int NUMBER = 16;
  static final int KIND = 24;
  static final int ADDRESSES = 32;

  /** The verdict on a request is its number if it is granted, and the negated number if not. */
  private static final AtomicLong NUMBERS = new AtomicLong();

  private Requests() {}

  /** Returns after the object may have been shared. */
  static void askForObject(int rank, long object) {
    if (Peers.isLasting()) {
      // The JVM that has the object is sharing it right now.
      Thread.yield();
      return;
    }
    long number = NUMBERS.incrementAndGet();
    // If the other JVM has exited, the job is ending, and this thread waits for that.
    send(rank, Kind.SHARE, object, number);
    Stalls.beginWaiting();
    try {
      awaitAnswer(number);
    } finally {
      Stalls.endWaiting();
    }
  }

  /** Returns once a rank has published the changes that it has promised for an epoch. */
  static void askForPublication(int rank, long epoch, long object) {
    while (ChangeLog.publishedEpoch(rank) < epoch) {
      long number = NUMBERS.incrementAndGet();
      if (!send(rank, Kind.PUBLISH, object, number)) {
        // The other JVM has published what it could before it exited.
        return;
      }
      awaitAnswer(number);
    }
  }

  /** May return early, because of the answer to an earlier request. */
  private static void awaitAnswer(long number) {
    Parker.awaitAnswer(ownPage(), PATIENCE_NANOS);
    if (Parker.verdict(ownPage()) == -number) {
      throw Heap.exhausted();
    }
  }

  /** Returns false if the other JVM is stalled, has not started yet, or has found the heap full. */
  static boolean askForFlags(int rank) {
    return isGranted(rank, Kind.PUBLISH_FLAGS, 0);
  }

  private static boolean isGranted(int rank, Kind kind, long operand) {
    long number = NUMBERS.incrementAndGet();
    return send(rank, kind, operand, number) && awaitVerdict(number) == number;
  }

  /** Returns the verdict on an earlier request if none arrives in time. */
  private static long awaitVerdict(long number) {
    long start = System.nanoTime();
    long verdict;
    do {
      Parker.awaitAnswer(ownPage(), PATIENCE_NANOS);
      verdict = Parker.verdict(ownPage());
    } while (Math.abs(verdict) != number && System.nanoTime() - start < PATIENCE_NANOS);
    return verdict;
  }

  /** Returns a bit for each of the arrays whose claim a rank has granted. */
  static int claim(int rank, long[] addresses) {
    long number = NUMBERS.incrementAndGet();
    if (!send(rank, Kind.CLAIM, Peers.rank(), number, addresses)
        || awaitVerdict(number) != number) {
      return 0;
    }
    // A JVM that is late with an earlier request may have overwritten the result.
    long result = Parker.result(ownPage());
    return result == resultOf(number, (int) result) ? (int) result : 0;
  }

  static long resultOf(long number, int value) {
    return number << Integer.SIZE | Integer.toUnsignedLong(value);
  }

  /** Returns once a rank has published an array that it may have withheld. */
  static void askForWorkspace(int rank, long array) {
    while (true) {
      long number = NUMBERS.incrementAndGet();
      // If the other JVM has exited, the job is ending, and this thread waits for that.
      send(rank, Kind.RETRIEVE, array, number);
      long verdict = awaitVerdict(number);
      if (verdict == number) {
        return;
      } else if (verdict == -number) {
        throw Heap.exhausted();
      }
    }
  }

  /** Repeats the request for flags while the other JVM is stalled, as far as that is allowed. */
  static void awaitFlags(int rank) {
    long charged = System.nanoTime();
    while (!askForFlags(rank)) {
      long now = System.nanoTime();
      if (!FOR_STARTS.charge(now - charged)) {
        return;
      }
      charged = now;
      Parker.awaitAnswer(ownPage(), STALL_POLL_NANOS);
    }
  }

  /**
   * Prolongs the sleep of a thread that may have handed over a task, until the JVMs have stopped
   * synchronizing.
   */
  static void awaitHandover(long sleptNanos) {
    if (sleptNanos >= PATIENCE_NANOS) {
      return;
    }
    long start = System.nanoTime();
    long charged = start;
    long limit = Math.min(PATIENCE_NANOS, HANDOVER_PER_SLEEP * sleptNanos);
    while (!areAllQuiet(Math.min(sleptNanos, HANDOVER_GAP_NANOS))) {
      long now = System.nanoTime();
      if (!FOR_HANDOVERS.charge(now - charged) || now - start > limit) {
        return;
      }
      charged = now;
      Parker.awaitAnswer(ownPage(), Math.min(sleptNanos, STALL_POLL_NANOS));
    }
  }

  private static boolean areAllQuiet(long nanos) {
    for (int rank = 0; rank < Peers.answering(); rank++) {
      boolean isQuiet =
          rank == Peers.rank()
              ? Stalls.isQuietFor(nanos)
              : isGranted(rank, Kind.CONFIRM_QUIET, nanos);
      if (!isQuiet) {
        return false;
      }
    }
    return true;
  }

  /** Sleeps without consuming the thread's permit or its interrupt. */
  static void pause(long nanos) {
    Parker.awaitAnswer(ownPage(), nanos);
  }

  private static long ownPage() {
    return ThreadContext.of(Thread.currentThread()).page();
  }

  /** Returns whether there is a receiver. */
  static boolean send(int rank, Kind kind, long operand, long number, long... addresses) {
    byte[] payload = new byte[ADDRESSES + addresses.length * Long.BYTES];
    U.putLong(payload, Jdk.ARRAY_BASE + OPERAND, operand);
    U.putLong(payload, Jdk.ARRAY_BASE + PARKER_PAGE, kind == Kind.STOP ? 0 : ownPage());
    U.putLong(payload, Jdk.ARRAY_BASE + NUMBER, number);
    payload[KIND] = (byte) kind.ordinal();
    for (int i = 0; i < addresses.length; i++) {
      U.putLong(payload, Jdk.ARRAY_BASE + ADDRESSES + (long) i * Long.BYTES, addresses[i]);
    }
    return Native.send(ChangeLog.slotOf(rank), payload, true) > 0;
  }
}
