package scifs.jvm.runtime.heap;

import jdk.internal.vm.annotation.DontInline;
import scifs.jvm.runtime.Native;

/**
 * Fetches a whole window of the heap once several of its pages have been used.
 *
 * <p>Objects of each size fill blocks of their own, so a batch of new objects touches pages in an
 * order that the daemon cannot predict. Trimmomatic, for one, took a fault for each page of its
 * records, both in the JVM that shared them and in the one that read them. A race between threads
 * only changes what is fetched.
 */
public final class Readahead {
  /** Serves the creation of mirrors. */
  public static final Readahead LOADS = new Readahead(false);

  /** Serves the allocation of objects. */
  public static final Readahead STORES = new Readahead(true);

  /** A window has a page for each bit of a long. */
  private static final long WINDOW_BYTES = (long) Long.SIZE * Heap.PAGE_BYTES;

  /** A smaller heap has chunks that are shorter than a window, and no memory to spare. */
  private static final long HEAP_BYTES_MIN = 1L << 30;

  private static final int USED_PAGES_MIN = 4;
  private static final long ALL_PAGES = -1;
  private static final int ENTRIES = 4096;

  private final boolean isForWriting;

  // A direct-mapped cache of the windows, and of the pages that have been used in each.
  private long[] windows = new long[ENTRIES];
  private final long[] usedPages = new long[ENTRIES];

  private Readahead(boolean isForWriting) {
    this.isForWriting = isForWriting;
  }

  /** Starts anew, because a collection lets other objects reuse the pages. */
  public static void reset() {
    LOADS.windows = new long[ENTRIES];
    STORES.windows = new long[ENTRIES];
  }

  /** Notes that the object at an address is being used. */
  public void use(long address) {
    long window = address & -WINDOW_BYTES;
    int entry = (int) (window / WINDOW_BYTES) & (ENTRIES - 1);
    long used = windows[entry] == window ? usedPages[entry] : 0;
    long page = 1L << ((address - window) >>> Heap.PAGE_SHIFT);
    if ((used & page) == 0) {
      record(entry, window, used | page);
    }
  }

  @DontInline
  private void record(int entry, long window, long used) {
    boolean isDense = Long.bitCount(used) >= USED_PAGES_MIN;
    windows[entry] = window;
    usedPages[entry] = isDense ? ALL_PAGES : used;
    if (isDense && Heap.bytes() >= HEAP_BYTES_MIN) {
      Native.prefetchRanges(new long[] {window, WINDOW_BYTES}, isForWriting);
    }
  }
}
