package scifs.jvm.runtime.heap;

import static scifs.jvm.runtime.heap.Heap.U;

import jdk.internal.vm.annotation.ForceInline;
import scifs.jvm.rewrite.Names;

/** The header of an object in the shared heap. It starts with the ID of the object's type. */
public final class Header {
  // Offsets in the header.
  public static final int LENGTH = 4;
  public static final int MUTEX = 8;
  public static final int HASH = 16;
  public static final int WAITERS = 20;
  public static final int STAMP = 24;

  public static final int BYTES = Names.HEADER_BYTES;

  /** The elements of a large array start on the page after its header. */
  public static final int LARGE_ARRAY_BYTES = Heap.PAGE_BYTES;

  /**
   * The length of an array is stored this far before its first element. A large array has a second
   * copy there, so that a barrier need not tell the two kinds apart.
   */
  public static final int LENGTH_DISTANCE = BYTES - LENGTH;

  /** The binary logarithm of the least distance between two objects. */
  public static final int SPACING_SHIFT = 5;

  private Header() {}

  /**
   * Fetches the page of an instance for writing. Reading its stamp first would take two faults, and
   * this store is cheaper than an atomic instruction. The length of an instance is always zero.
   */
  @ForceInline
  public static void prepareStore(long instance) {
    U.putInt(instance + LENGTH, 0);
    U.storeFence();
  }

  public static int lengthAt(long address) {
    return U.getInt(address + LENGTH);
  }
}
