package scifs.jvm.runtime.monitor;

import static scifs.jvm.runtime.heap.Heap.U;

import scifs.jvm.runtime.heap.Header;
import scifs.jvm.runtime.heap.Longs;

/**
 * The threads that wait on a shared monitor, as a list through their {@link Parker} pages with the
 * newest first. All methods require the monitor.
 *
 * <p>A link is a page's ID and a bit that says whether another follows. Notifying a single waiter
 * thus touches only the object's header.
 */
final class WaitSet {
  /** Is in the header in place of a link while the monitor's handover is pending. */
  static final int PENDING = 1;

  private static final int HAS_NEXT = 1;

  private WaitSet() {}

  private static long pageOf(int link) {
    return Parker.pageOf(link >>> 1);
  }

  /** Returns the link that follows, or zero. */
  private static int next(int link) {
    return (link & HAS_NEXT) == 0 ? 0 : U.getInt(pageOf(link) + Parker.NEXT_WAITER);
  }

  static void add(long object, long page) {
    int head = U.getInt(object + Header.WAITERS);
    int link = Parker.idOf(page) << 1;
    if (head != 0) {
      U.putInt(page + Parker.NEXT_WAITER, head);
      link |= HAS_NEXT;
    }
    U.putInt(object + Header.WAITERS, link);
  }

  static boolean contains(long object, long page) {
    int link = U.getInt(object + Header.WAITERS);
    while (link != 0 && pageOf(link) != page) {
      link = next(link);
    }
    return link != 0;
  }

  /** Removes a waiter, or the oldest one if the page is zero. Returns its page, or zero. */
  static long remove(long object, long page) {
    long previous = 0;
    long slot = object + Header.WAITERS;
    for (int link = U.getInt(slot); link != 0; link = next(link)) {
      boolean isOldest = (link & HAS_NEXT) == 0;
      boolean isWanted = page == 0 ? isOldest : pageOf(link) == page;
      if (isWanted) {
        if (isOldest && previous != 0) {
          // The link that leads to the preceding waiter says whether this one exists.
          U.putInt(previous, U.getInt(previous) & ~HAS_NEXT);
        } else {
          U.putInt(slot, next(link));
        }
        return pageOf(link);
      }
      previous = slot;
      slot = pageOf(link) + Parker.NEXT_WAITER;
    }
    return 0;
  }

  static void removeAll(long object, Longs pages) {
    int head = U.getInt(object + Header.WAITERS);
    for (int link = head; link != 0; link = next(link)) {
      pages.add(pageOf(link));
    }
    U.putInt(object + Header.WAITERS, 0);
  }
}
