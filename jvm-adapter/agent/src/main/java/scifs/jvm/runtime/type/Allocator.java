package scifs.jvm.runtime.type;

import static scifs.jvm.runtime.heap.Heap.U;

import scifs.jvm.runtime.Native;
import scifs.jvm.runtime.heap.Header;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.heap.Lane;
import scifs.jvm.runtime.object.Jdk;
import scifs.jvm.runtime.type.HeapType.Kind;

/**
 * Allocates objects in the shared heap, and returns their addresses. It must be called within
 * {@link Heap#retrying}, and the caller must give each object a mirror before that returns.
 *
 * <p>Objects of different <em>groups</em> are on different pages. A group stands for the thread or
 * the task that is likely to write the object.
 */
public final class Allocator {
  /** Each group reserves a block for every size, which must not take much of a small heap. */
  private static final long HEAP_BYTES_PER_GROUP = 16 << 20;

  /** Holds state, which this class must not have before the heap is open. */
  private static final class Groups {
    static final int COUNT = (int) Math.min(Lane.COUNT, Heap.bytes() / HEAP_BYTES_PER_GROUP + 1);

    /** A lost update only gives two tasks the same group. */
    static int last;
  }

  private Allocator() {}

  public static int groupOf(Thread thread) {
    return Lane.of(thread).number % Groups.COUNT;
  }

  public static int ownGroup() {
    return groupOf(Thread.currentThread());
  }

  /** Returns each group in turn. */
  public static int nextGroup() {
    int group = (Groups.last + 1) % Groups.COUNT;
    Groups.last = group;
    return group;
  }

  private static long allocate(int group, boolean isSynchronizer, int type, int length) {
    return Heap.check(Native.allocate(2 * group + (isSynchronizer ? 1 : 0), type, length));
  }

  /** Allocates at least this many zeroed bytes after a header. */
  public static long memory(long bytes) {
    long units = (bytes + HeapType.MEMORY_UNIT_BYTES - 1) / HeapType.MEMORY_UNIT_BYTES;
    int length = (int) Math.min(units, Integer.MAX_VALUE);
    // Programs write raw memory, so it must not be among the immutable objects of its space.
    return allocate(ownGroup(), true, HeapType.ofMemory(), length);
  }

  public static long instance(Shape shape, int group) {
    return allocate(group, shape.usage == Usage.SYNCHRONIZER, HeapType.ofInstance(shape), 0);
  }

  public static long array(Shape shape, int length, int group) {
    long address = allocate(group, false, HeapType.ofArray(shape, length), length);
    U.putInt(address + shape.dataOffset(length) - Header.LENGTH_DISTANCE, length);
    return address;
  }

  public static long statics(Layout layout, String className) {
    return allocate(0, false, HeapType.ofStatics(layout, className), 0);
  }

  /** Allocates an object that has one reference after its header. */
  public static long recipe() {
    return allocate(0, false, HeapType.ofRecipe(), 0);
  }

  /** Allocates a string or a stub with these contents. */
  public static long bytes(Kind kind, byte[] bytes, int group) {
    long address = allocate(group, false, HeapType.ofBytes(kind), bytes.length);
    U.copyMemory(bytes, Jdk.ARRAY_BASE, null, address + Header.BYTES, bytes.length);
    return address;
  }

  /** Returns the one string or symbol with these contents, which may have a mirror already. */
  public static long intern(Kind kind, byte[] bytes) {
    return Heap.check(Native.intern(HeapType.ofBytes(kind), bytes));
  }
}
