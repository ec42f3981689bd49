package scifs.jvm.runtime.mirror;

import static scifs.jvm.runtime.heap.Heap.U;

import java.util.concurrent.atomic.AtomicLong;
import scifs.jvm.runtime.Native;
import scifs.jvm.runtime.heap.Exhaustion;
import scifs.jvm.runtime.heap.Stamps;
import scifs.jvm.runtime.monitor.Asleep;
import scifs.jvm.runtime.monitor.Parker;
import scifs.jvm.runtime.monitor.Progress;
import scifs.jvm.runtime.monitor.ThreadContext;
import scifs.jvm.runtime.object.Jdk;

/**
 * Asks another JVM to share an object or to publish its changes. Requests are the daemon's
 * messages, and the answer is a wakeup, so neither moves a page.
 */
final class Requests {
  /**
   * A request is repeated after this time, because a full queue drops messages. It keeps its
   * number, or a verdict that takes longer would never match.
   */
  private static final long PATIENCE_NANOS = 1_000_000_000;

  enum Kind {
    /** Share the object. */
    SHARE,
    /** Keep all promises. */
    PUBLISH,
    /** Publish if a boolean field has changed. */
    PUBLISH_FLAGS,
    /** Publish if one may have been assigned, even if it has its old value again. */
    PUBLISH_TOUCHED_FLAGS,
    /** Count the late threads for the sleep in the operand, with the quota that follows. */
    COUNT_LATECOMERS,
    /** Replace the voucher in the field at the operand, and share the array that it stands for. */
    NAME,
    STOP
  }

  // The offsets in a request.
  static final int OPERAND = 0;
  static final int PARKER_PAGE = 8;
  static final int NUMBER = 16;
  static final int KIND = 24;
  static final int WORDS = 32;

  /** The verdict on a request is its number if it is granted, and the negated number if not. */
  private static final AtomicLong NUMBERS = new AtomicLong();

  private Requests() {}

  /** Returns once a handle has been shared. */
  static void askForObject(int rank, long object) {
    long number = NUMBERS.incrementAndGet();
    ThreadContext.ownActivity().fetches++;
    Progress progress = ThreadContext.beginStall();
    try {
      do {
        if (Peers.isLasting()) {
          // The JVM that has the object is sharing it right now.
          Thread.yield();
        } else {
          // If the other JVM has exited, the job is ending, and this thread waits for that.
          send(rank, Kind.SHARE, object, number);
          awaitAnswer(number);
        }
        // Reading the log's page makes the other node publish its lazy pages, where the stamp may
        // be.
        ChangeLog.tail();
      } while (Stamps.isHandle(Stamps.at(object)));
    } finally {
      progress.endStall();
    }
  }

  /** Returns once a rank has published the changes that it has promised for an epoch. */
  static void askForPublication(int rank, long epoch) {
    long number = NUMBERS.incrementAndGet();
    while (ChangeLog.publishedEpoch(rank) < epoch) {
      if (!send(rank, Kind.PUBLISH, 0, number)) {
        // The other JVM has published what it could before it exited.
        return;
      }
      awaitAnswer(number);
    }
  }

  /** May return early, because of the answer to an earlier request. */
  private static void awaitAnswer(long number) {
    Asleep.awaitAnswer(ownPage(), PATIENCE_NANOS);
    if (Parker.verdict(ownPage()) == -number) {
      throw Exhaustion.error();
    }
  }

  /** Returns once a rank has published its changes, if it has changed a boolean field. */
  static void askForFlags(int rank, boolean followsHandover) {
    // A short task may have cleared its flag and set it again before anybody has looked.
    Kind kind = followsHandover ? Kind.PUBLISH_TOUCHED_FLAGS : Kind.PUBLISH_FLAGS;
    long number = NUMBERS.incrementAndGet();
    boolean isAnswered = false;
    while (!isAnswered && send(rank, kind, 0, number)) {
      isAnswered = Math.abs(awaitVerdict(number)) == number;
    }
  }

  /** A JVM that has not started yet has no threads, and one that does not answer is late itself. */
  static int countLatecomers(int rank, long sleepEnd, long quotaNanos) {
    long number = NUMBERS.incrementAndGet();
    boolean isSent = send(rank, Kind.COUNT_LATECOMERS, sleepEnd, number, quotaNanos);
    return isSent ? awaitResult(number, 1) : 0;
  }

  /** Returns the verdict on an earlier request if none arrives in time. */
  private static long awaitVerdict(long number) {
    long start = System.nanoTime();
    long verdict;
    do {
      Asleep.awaitAnswer(ownPage(), PATIENCE_NANOS);
      verdict = Parker.verdict(ownPage());
    } while (Math.abs(verdict) != number && System.nanoTime() - start < PATIENCE_NANOS);
    return verdict;
  }

  private static int awaitResult(long number, int fallback) {
    if (awaitVerdict(number) != number) {
      return fallback;
    }
    // A JVM that is late with an earlier request may have overwritten the result.
    long result = Parker.result(ownPage());
    return result == resultOf(number, (int) result) ? (int) result : fallback;
  }

  static long resultOf(long number, int value) {
    return number << Integer.SIZE | Integer.toUnsignedLong(value);
  }

  /** Returns once a rank has replaced the voucher that it has left in a field. */
  static void askForName(int rank, long slot) {
    ThreadContext.ownActivity().fetches++;
    Progress progress = ThreadContext.beginStall();
    try {
      askUntilAnswered(rank, Kind.NAME, slot);
    } finally {
      progress.endStall();
    }
  }

  private static void askUntilAnswered(int rank, Kind kind, long operand) {
    long number = NUMBERS.incrementAndGet();
    while (true) {
      // If the other JVM has exited, the job is ending, and this thread waits for that.
      send(rank, kind, operand, number);
      long verdict = awaitVerdict(number);
      if (verdict == number) {
        return;
      } else if (verdict == -number) {
        throw Exhaustion.error();
      }
    }
  }

  /** Sleeps without consuming the thread's permit or its interrupt. */
  static void pause(long nanos) {
    Asleep.awaitAnswer(ownPage(), nanos);
  }

  private static long ownPage() {
    return ThreadContext.of(Thread.currentThread()).page();
  }

  /** Returns whether there is a receiver. */
  static boolean send(int rank, Kind kind, long operand, long number, long... words) {
    byte[] payload = new byte[WORDS + words.length * Long.BYTES];
    U.putLong(payload, Jdk.ARRAY_BASE + OPERAND, operand);
    U.putLong(payload, Jdk.ARRAY_BASE + PARKER_PAGE, kind == Kind.STOP ? 0 : ownPage());
    U.putLong(payload, Jdk.ARRAY_BASE + NUMBER, number);
    payload[KIND] = (byte) kind.ordinal();
    for (int i = 0; i < words.length; i++) {
      U.putLong(payload, Jdk.ARRAY_BASE + WORDS + (long) i * Long.BYTES, words[i]);
    }
    return Native.send(ChangeLog.slotOf(rank), payload, true) > 0;
  }
}
