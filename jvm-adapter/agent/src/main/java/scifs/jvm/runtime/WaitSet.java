package scifs.jvm.runtime;

import static scifs.jvm.runtime.Heap.U;

/**
 * The threads that wait on a shared monitor, as a list through their {@link Parker} pages with the
 * newest first. All methods require the monitor.
 *
 * <p>A link is a page's ID and a bit that says whether another follows. Notifying a single waiter
 * thus touches only the object's header.
 */
final class WaitSet {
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
    int head = U.getInt(object + Addresses.WAITERS);
    if (head != 0) {
      U.putInt(page + Parker.NEXT_WAITER, head);
    }
    U.putInt(object + Addresses.WAITERS, Parker.idOf(page) << 1 | (head != 0 ? HAS_NEXT : 0));
  }

  static boolean contains(long object, long page) {
    int link = U.getInt(object + Addresses.WAITERS);
    while (link != 0 && pageOf(link) != page) {
      link = next(link);
    }
    return link != 0;
  }

  /** Removes a waiter, or the oldest one if the page is zero. Returns its page, or zero. */
  static long remove(long object, long page) {
    long previous = 0;
    long slot = object + Addresses.WAITERS;
    for (int link = U.getInt(slot); link != 0; link = next(link)) {
      if (page == 0 ? (link & HAS_NEXT) == 0 : pageOf(link) == page) {
        if ((link & HAS_NEXT) != 0 || previous == 0) {
          U.putInt(slot, next(link));
        } else {
          U.putInt(previous, U.getInt(previous) & ~HAS_NEXT);
        }
        return pageOf(link);
      }
      previous = slot;
      slot = pageOf(link) + Parker.NEXT_WAITER;
    }
    return 0;
  }

  static void removeAll(long object, Longs pages) {
    int head = U.getInt(object + Addresses.WAITERS);
    for (int link = head; link != 0; link = next(link)) {
      pages.add(pageOf(link));
    }
    U.putInt(object + Addresses.WAITERS, 0);
  }
}
