package scifs.jvm.runtime.mirror;

import scifs.jvm.runtime.heap.Header;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.object.Addresses;
import scifs.jvm.runtime.object.Jdk;
import scifs.jvm.runtime.object.Marks;
import scifs.jvm.runtime.object.SharedObject;
import scifs.jvm.runtime.type.Layout;
import scifs.jvm.runtime.type.Shape;

/** The unit in which changes are tracked: an instance, or a part of an array. */
final class Block {
  /** The binary logarithm of the size of an array's blocks in the heap. */
  static final int SHIFT = 11;

  static final int BYTES = 1 << SHIFT;

  static final int REFERENCES = BYTES / Long.BYTES;

  private static final int NUMBER_BITS = 23;

  /** An entry with this number names one of the {@link FreshPages}, and hardly ever a block too. */
  static final int FRESH_PAGE = (1 << NUMBER_BITS) - 1;

  /** Null only within {@link Changes#collectRecent}. */
  Object mirror;

  final long address;
  final int number;

  // A publication needs these several times for each of thousands of blocks.
  /** The size in the heap, or zero if the mirror has no such block. */
  final int bytes;

  /** The binary logarithm of the size of an array's elements. */
  final int elementShift;

  /** Null for an array. */
  final Layout layout;

  /** Stores go to the heap at once, and only have to be logged. */
  final boolean isPaged;

  /** The epoch in which the block was cleaned. */
  long epoch;

  Block next;

  Block(Object mirror, long address, int number) {
    this.mirror = mirror;
    this.address = address;
    this.number = number;
    if (mirror instanceof SharedObject) {
      layout = Shape.layoutOf(mirror);
      elementShift = 0;
      isPaged = false;
      bytes = layout == null || number > 0 ? 0 : layout.bytes - Header.BYTES;
    } else {
      layout = null;
      elementShift = Shape.of(mirror.getClass()).elementShift;
      isPaged = Marks.isReplicatedElsewhere(Marks.ofArray(mirror));
      long rest = ((long) Jdk.lengthOf(mirror) << elementShift) - ((long) number << SHIFT);
      bytes = (int) Math.max(0, Math.min(rest, BYTES));
    }
  }

  static int countOf(Object mirror) {
    if (!Jdk.isArray(mirror)) {
      return 1;
    }
    return (int) ((trackedBytes(mirror) + BYTES - 1) >>> SHIFT);
  }

  /** Returns the size of an array's elements, or zero if no JVM needs to be told about stores. */
  static long trackedBytes(Object array) {
    if (!Marks.isReplicatedElsewhere(Marks.ofArray(array))) {
      return elementBytes(array);
    }
    return (long) Header.lengthAt(Addresses.find(array)) << Shape.of(array.getClass()).elementShift;
  }

  boolean hasFlag() {
    return layout != null && layout.hasFlag;
  }

  /** Returns the address of the first field or element. */
  long start() {
    return address + Header.BYTES + ((long) number << SHIFT);
  }

  /** Returns the offset of the first element in the mirror of an array of primitive values. */
  long localOffset() {
    return Jdk.ARRAY_BASE + ((long) number << SHIFT);
  }

  /** Returns the entry for the {@link ChangeLog}. Entries sort by their address. */
  static long entry(long address, int number) {
    return (address - Heap.lowestAddress()) >>> 4 << NUMBER_BITS | number;
  }

  static long addressOf(long entry) {
    return Heap.lowestAddress() + (entry >>> NUMBER_BITS << 4);
  }

  static int numberOf(long entry) {
    return (int) entry & ((1 << NUMBER_BITS) - 1);
  }

  /** Returns the size of an array's elements in the heap, or zero if it is paged. */
  static long elementBytes(Object array) {
    return (long) Jdk.lengthOf(array) << Shape.of(array.getClass()).elementShift;
  }

  /** Returns the size in the heap of the mirror of an address, or zero if it has no twins. */
  static long twinBytes(Object mirror, long address) {
    return isReplica(mirror, address) ? sizeOf(mirror) : 0;
  }

  /**
   * The mirror can also be null, a symbol, a handle, or the equivalent of another job's constant.
   */
  static boolean isReplica(Object mirror, long address) {
    return Addresses.isShared(mirror) && Addresses.find(mirror) == address;
  }

  static long sizeOf(Object mirror) {
    long bytes;
    if (Jdk.isArray(mirror)) {
      bytes = Header.BYTES + elementBytes(mirror);
    } else {
      Layout layout = Shape.layoutOf(mirror);
      bytes = layout == null ? 0 : layout.bytes;
    }
    return bytes > Header.BYTES ? bytes : 0;
  }
}
