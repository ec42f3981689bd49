package scifs.jvm.runtime.mirror;

import static scifs.jvm.runtime.heap.Heap.U;

import java.util.concurrent.TimeUnit;
import scifs.jvm.runtime.Native;
import scifs.jvm.runtime.heap.Lane;
import scifs.jvm.runtime.monitor.Releases;

/**
 * The low bits of a reference in the shared heap, which say that a {@link StoreBuffer} has a newer
 * value. A reference with flags matches no cached mirror, so every load takes the slow path.
 */
public final class Flags {
  static final long BUFFERED = 1;

  /** Another thread has tried to load the newer value. */
  static final long WANTED = 2;

  private static final long ALL = BUFFERED | WANTED;

  private static final long POLL_NANOS = TimeUnit.MICROSECONDS.toNanos(500);
  private static final long WAIT_NANOS_MAX = TimeUnit.MILLISECONDS.toNanos(250);

  /** A thread that does not drain its buffer must not delay the load of each of its slots. */
  private static final long PAUSE_NANOS = TimeUnit.SECONDS.toNanos(10);

  // A race on these only changes how long threads wait, or repeats the warning.
  private static boolean hasTimedOut;
  private static long lastTimeout;

  private Flags() {}

  static long of(long reference) {
    return reference & ALL;
  }

  public static long addressOf(long reference) {
    return reference & ~ALL;
  }

  /**
   * Waits until another thread has stored its buffered value. Only a load with a data race gets
   * here, and may return the older value, but programs rely on what real processors do.
   */
  static void awaitStore(long slot) {
    long start = System.nanoTime();
    if (Thread.holdsLock(Lane.current()) || (hasTimedOut && start - lastTimeout < PAUSE_NANOS)) {
      return;
    }
    // The other thread may be waiting for this one's buffer.
    Releases.prepare();
    long reference = U.getLongVolatile(null, slot);
    long wanted = reference | WANTED;
    while (of(reference) != 0 && (reference | WANTED) == wanted) {
      if (System.nanoTime() - start > WAIT_NANOS_MAX) {
        giveUp();
        return;
      }
      if (U.compareAndSetLong(null, slot, reference, wanted)) {
        Native.futexWait(slot, (int) wanted, POLL_NANOS);
      }
      reference = U.getLongVolatile(null, slot);
    }
  }

  private static void giveUp() {
    lastTimeout = System.nanoTime();
    if (!hasTimedOut) {
      hasTimedOut = true;
      System.err.println(
          "scifs: thread \""
              + Thread.currentThread().getName()
              + "\" has read an outdated reference, which another thread changes without"
              + " synchronization; use a volatile field or a lock, or pass --consistency strict");
    }
  }
}
