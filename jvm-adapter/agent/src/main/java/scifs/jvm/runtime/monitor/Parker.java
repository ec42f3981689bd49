package scifs.jvm.runtime.monitor;

import static scifs.jvm.runtime.heap.Heap.U;

import java.util.ArrayDeque;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import scifs.jvm.runtime.Native;
import scifs.jvm.runtime.heap.Heap;

/**
 * Lets any JVM wake a thread. Each thread that needs it has a page with four futex words: for
 * {@code LockSupport}, for monitors, for the answer to a request, and for forwarded calls. Pages
 * are reused but never freed, so a late wakeup is at worst spurious.
 */
public final class Parker {
  // Offsets in the page.
  static final int PERMIT = 0;
  static final int NOTIFICATION = 4;
  static final int NEXT_WAITER = 8;
  static final int ANSWER = 12;
  private static final int VERDICT = 16;

  /** Only the thread's own JVM signals this word, so the kernel's futex replaces the daemon's. */
  static final int LOCAL = 24;

  private static final int RESULT = 32;

  // Values of a futex word.
  private static final int EMPTY = 0;
  private static final int SIGNALLED = 1;
  private static final int SLEEPING = 2;

  private static final ArrayDeque<Long> UNUSED = new ArrayDeque<>();

  /** The pages that this JVM has allocated. */
  private static final Set<Long> OWN = ConcurrentHashMap.newKeySet();

  private static final long POLL_NANOS = 200_000_000;

  private static volatile boolean isPolling;

  private Parker() {}

  static long allocate() {
    synchronized (UNUSED) {
      if (!UNUSED.isEmpty()) {
        long page = UNUSED.remove();
        // Both futex words may have been signalled for the previous thread.
        U.putLongVolatile(null, page, 0);
        return page;
      }
    }
    long page = Heap.retrying(() -> Heap.check(Native.allocatePage()));
    OWN.add(page);
    return page;
  }

  static void release(long page) {
    synchronized (UNUSED) {
      UNUSED.add(page);
    }
  }

  /** Returns a positive number that identifies a page. */
  static int idOf(long page) {
    return (int) ((page - Heap.lowestAddress()) >>> Heap.PAGE_SHIFT) + 1;
  }

  static long pageOf(int id) {
    return Heap.lowestAddress() + ((id - 1L) << Heap.PAGE_SHIFT);
  }

  /** Sleeps until the word is signalled, the time has passed, or for no reason. */
  static void await(long word, long nanos) {
    if (U.compareAndSetInt(null, word, EMPTY, SLEEPING)) {
      if (!isPolling && word % Heap.PAGE_BYTES == LOCAL) {
        Native.localFutexWait(word, SLEEPING);
      } else if (!isPolling) {
        Native.futexWait(word, SLEEPING, nanos);
      }
      // This also keeps the wakeup by leaveNativeCode from reaching the application.
      if (isPolling) {
        U.park(false, POLL_NANOS);
      }
    }
    U.putIntVolatile(null, word, EMPTY);
  }

  /** Makes this JVM's threads poll from now on, instead of sleeping in native code. */
  public static void leaveNativeCode() {
    isPolling = true;
    for (long page : OWN) {
      signal(page, PERMIT);
      signal(page, NOTIFICATION);
      signal(page, ANSWER);
      wake(page);
    }
  }

  /** Wakes the thread that sleeps on a word of its page, or keeps it from sleeping next time. */
  static void signal(long page, int offset) {
    long word = page + offset;
    // Waking a remote sleeper without changing its word leaves the page where it is.
    if (!OWN.contains(page) && Native.futexWake(word)) {
      return;
    }
    if (U.getAndSetInt(null, word, SIGNALLED) == SLEEPING) {
      Native.futexWake(word);
    }
  }

  /** The page must be that of a thread in this JVM. */
  public static void wake(long page) {
    if (U.getAndSetInt(null, page + LOCAL, SIGNALLED) == SLEEPING) {
      Native.localFutexWake(page + LOCAL);
    }
  }

  /** Makes the permit of the thread with this page available. */
  public static void unpark(long page) {
    if (!isOwn(page)) {
      Visibility.installed().publish();
    }
    signal(page, PERMIT);
  }

  public static boolean isOwn(long page) {
    return OWN.contains(page);
  }

  /** Returns the latest verdict, which may be that on an earlier request. */
  public static long verdict(long page) {
    return U.getLongVolatile(null, page + VERDICT);
  }

  /** Leaves a value for a thread that has made a request. The verdict must follow. */
  public static void setResult(long page, long result) {
    U.putLong(page + RESULT, result);
  }

  public static long result(long page) {
    return U.getLong(page + RESULT);
  }

  /**
   * Wakes a thread that has made a request. Without a verdict, which is zero, its page stays put.
   */
  public static void answer(long page, long verdict) {
    if (verdict != 0) {
      U.putLongVolatile(null, page + VERDICT, verdict);
    }
    signal(page, ANSWER);
  }
}
