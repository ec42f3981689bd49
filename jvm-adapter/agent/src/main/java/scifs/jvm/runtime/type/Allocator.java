package scifs.jvm.runtime.type;

import static scifs.jvm.runtime.heap.Heap.U;

import scifs.jvm.runtime.Native;
import scifs.jvm.runtime.heap.Header;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.object.Jdk;
import scifs.jvm.runtime.type.HeapType.Kind;

/**
 * Allocates objects in the shared heap, and returns their addresses. It must be called within
 * {@link Heap#retrying}, and the caller must give each object a mirror before that returns.
 */
public final class Allocator {
  private Allocator() {}

  /** Allocates at least this many zeroed bytes after a header. */
  public static long memory(long bytes) {
    long units = (bytes + HeapType.MEMORY_UNIT_BYTES - 1) / HeapType.MEMORY_UNIT_BYTES;
    return Heap.check(
        Native.allocate(HeapType.ofMemory(), (int) Math.min(units, Integer.MAX_VALUE)));
  }

  public static long instance(Shape shape) {
    return Heap.check(Native.allocate(HeapType.ofInstance(shape), 0));
  }

  public static long array(Shape shape, int length) {
    long address = Heap.check(Native.allocate(HeapType.ofArray(shape, length), length));
    U.putInt(address + shape.dataOffset(length) - Header.LENGTH_DISTANCE, length);
    return address;
  }

  public static long statics(Layout layout, String className) {
    return Heap.check(Native.allocate(HeapType.ofStatics(layout, className), 0));
  }

  /** Allocates an object that has one reference after its header. */
  public static long recipe() {
    return Heap.check(Native.allocate(HeapType.ofRecipe(), 0));
  }

  /** Allocates a string or a stub with these contents. */
  public static long bytes(Kind kind, byte[] bytes) {
    long address = Heap.check(Native.allocate(HeapType.ofBytes(kind), bytes.length));
    U.copyMemory(bytes, Jdk.ARRAY_BASE, null, address + Header.BYTES, bytes.length);
    return address;
  }

  /** Returns the one string or symbol with these contents, which may have a mirror already. */
  public static long intern(Kind kind, byte[] bytes) {
    return Heap.check(Native.intern(HeapType.ofBytes(kind), bytes));
  }
}
