package scifs.jvm.runtime.heap;

import jdk.internal.vm.annotation.DontInline;
import jdk.internal.vm.annotation.ForceInline;
import scifs.jvm.runtime.Native;

/**
 * Makes pages of primitive arrays strictly coherent on this node before they are used for
 * synchronization. On a lazy page, an atomic instruction is not atomic across nodes, and a store is
 * not a release.
 *
 * <p>This class can only be initialized once the heap is open.
 */
public final class Pins {
  private static final long LAZY_START = Native.lazyStart();
  private static final int ENTRIES = 4096;

  /** A direct-mapped cache of pinned pages. A lost update only repeats a request. */
  private static final long[] PINNED = new long[ENTRIES];

  private Pins() {}

  @ForceInline
  public static void pin(long address) {
    long page = address >>> Heap.PAGE_SHIFT;
    if (address >= LAZY_START && PINNED[(int) page & (ENTRIES - 1)] != page) {
      request(page);
    }
  }

  @DontInline
  private static void request(long page) {
    Native.makeStrict(page << Heap.PAGE_SHIFT);
    PINNED[(int) page & (ENTRIES - 1)] = page;
  }
}
