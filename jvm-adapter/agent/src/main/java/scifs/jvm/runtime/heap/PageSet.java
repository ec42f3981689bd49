package scifs.jvm.runtime.heap;

import jdk.internal.vm.annotation.DontInline;
import scifs.jvm.runtime.Native;

/** Collects the pages that are about to be used, to fetch them in one request. */
public final class PageSet {
  /** A request costs about as much as this many page faults. */
  private static final int PAGES_MIN = 4;

  private final Longs pages = new Longs();
  private long lastPage;

  public PageSet() {}

  public void add(long address, long bytes) {
    for (long page = address & -Heap.PAGE_BYTES; page < address + bytes; page += Heap.PAGE_BYTES) {
      if (page != lastPage) {
        pages.add(page);
        lastPage = page;
      }
    }
  }

  public long[] toSortedArray() {
    return pages.toSortedSet();
  }

  @DontInline
  public void fetch(boolean isForWriting) {
    long[] sorted = toSortedArray();
    if (sorted.length < PAGES_MIN) {
      return;
    }
    Longs ranges = new Longs();
    int first = 0;
    for (int i = 1; i <= sorted.length; i++) {
      if (i == sorted.length || sorted[i] != sorted[i - 1] + Heap.PAGE_BYTES) {
        ranges.add(sorted[first]);
        ranges.add((long) (i - first) * Heap.PAGE_BYTES);
        first = i;
      }
    }
    Native.prefetchRanges(ranges.toArray(), isForWriting);
  }
}
