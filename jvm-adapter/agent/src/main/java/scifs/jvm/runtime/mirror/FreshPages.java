package scifs.jvm.runtime.mirror;

import static scifs.jvm.runtime.heap.Heap.U;

import scifs.jvm.runtime.Native;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.heap.PageSet;

/**
 * Moves the pages of a new graph in bulk. Following references is not sequential, so the daemon's
 * readahead misses most of them, as in Weka's trees.
 *
 * <p>A publication names the pages that it has filled in the log, and the other JVMs note them as
 * <em>fresh</em>. A JVM that needs one fetches the fresh pages around it too. All this affects only
 * when pages move, so races are harmless.
 */
final class FreshPages {
  /** Fetching a whole window takes about as long as three page faults. */
  private static final int WINDOW_PAGES = Long.SIZE;

  /**
   * A small publication has the nodes of locks and queues, whose pages must stay where they are.
   */
  private static final int PAGES_MIN = 16;

  /** Has a word for each window, with a bit for each fresh page. */
  private static final long WINDOWS =
      Native.reserve((Heap.bytes() / Heap.PAGE_BYTES / WINDOW_PAGES + 1) * Long.BYTES);

  /** The pages that this JVM has filled since its last publication. The heap's lock guards this. */
  private static PageSet filled = new PageSet();

  private FreshPages() {}

  static void afterSharing(long object) {
    if (Peers.answering() > 0) {
      filled.add(object, 1);
    }
  }

  static void logFilled() {
    long[] pages = filled.toSortedArray();
    filled = new PageSet();
    if (pages.length >= PAGES_MIN) {
      for (long page : pages) {
        Changes.log(page, Block.FRESH_PAGE);
      }
    }
  }

  private static long numberOf(long address) {
    return (address - Heap.lowestAddress()) >>> Heap.PAGE_SHIFT;
  }

  private static long windowOf(long number) {
    return WINDOWS + number / WINDOW_PAGES * Long.BYTES;
  }

  private static long bitOf(long number) {
    return 1L << (number % WINDOW_PAGES);
  }

  /** Notes a page that another JVM has named in the log. */
  static void add(long page) {
    long number = numberOf(page);
    U.getAndBitwiseOrLong(null, windowOf(number), bitOf(number));
  }

  static void fetchAround(long object) {
    long number = numberOf(object);
    if ((U.getLong(windowOf(number)) & bitOf(number)) == 0) {
      return;
    }
    long fresh = U.getAndSetLong(null, windowOf(number), 0);
    long first = number - number % WINDOW_PAGES;
    PageSet pages = new PageSet();
    for (long other = first; other < first + WINDOW_PAGES; other++) {
      if ((fresh & bitOf(other)) != 0) {
        pages.add(Heap.lowestAddress() + other * Heap.PAGE_BYTES, 1);
      }
    }
    pages.fetch(false);
  }
}
