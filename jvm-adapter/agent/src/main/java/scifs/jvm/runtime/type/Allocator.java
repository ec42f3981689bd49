package scifs.jvm.runtime.type;

import static scifs.jvm.runtime.heap.Heap.U;

import jdk.internal.vm.annotation.DontInline;
import scifs.jvm.runtime.Native;
import scifs.jvm.runtime.heap.Header;
import scifs.jvm.runtime.heap.Heap;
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

  /** A prime, because the threads of one JVM often have IDs with a constant distance. */
  private static final int GROUPS_MAX = 41;

  // Each group has an allocator for each of these.
  private static final int DATA = 0;
  private static final int SYNCHRONIZERS = 1;
  private static final int ARRAYS = 2;
  private static final int ALLOCATORS_PER_GROUP = 3;

  /** Holds state, which this class must not have before the heap is open. */
  private static final class Groups {
    static final int COUNT = (int) Math.min(GROUPS_MAX, Heap.bytes() / HEAP_BYTES_PER_GROUP + 1);

    static final long THREAD_ID = Jdk.offset(Thread.class, "tid");
    static int last;
  }

  private Allocator() {}

  public static int groupOf(Thread thread) {
    return (int) (U.getLong(thread, Groups.THREAD_ID) % GROUPS_MAX) % Groups.COUNT;
  }

  /** Threads that run in the same JVM can share pages, so that one fault serves them all. */
  public static int groupOfRank(int rank) {
    return Groups.COUNT - 1 - rank % Groups.COUNT;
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

  @DontInline
  private static long allocate(int group, int use, int type, int length) {
    return Heap.check(Native.allocate(ALLOCATORS_PER_GROUP * group + use, type, length));
  }

  /** Allocates at least this many zeroed bytes after a header. */
  public static long memory(long bytes) {
    return memory(Kind.MEMORY, bytes);
  }

  public static long changeLog(long bytes) {
    return memory(Kind.CHANGE_LOG, bytes);
  }

  private static long memory(Kind kind, long bytes) {
    long units = (bytes + HeapType.MEMORY_UNIT_BYTES - 1) / HeapType.MEMORY_UNIT_BYTES;
    int length = (int) Math.min(units, Integer.MAX_VALUE);
    // Programs write raw memory, so it must not be among the immutable objects of its space.
    return allocate(ownGroup(), SYNCHRONIZERS, HeapType.ofMemory(kind), length);
  }

  public static long instance(Shape shape, int group) {
    int use = shape.usage == Usage.SYNCHRONIZER ? SYNCHRONIZERS : DATA;
    return allocate(group, use, HeapType.ofInstance(shape), 0);
  }

  public static long array(Shape shape, int length, int group) {
    return allocate(group, ARRAYS, HeapType.ofArray(shape), length);
  }

  public static long pagedArray(Shape shape, int length) {
    long address = allocate(ownGroup(), DATA, HeapType.ofPagedArray(shape, length), length);
    U.putInt(address + shape.pagedDataOffset(length) - Header.LENGTH_DISTANCE, length);
    return address;
  }

  public static long statics(Layout layout, String className) {
    return allocate(0, DATA, HeapType.ofStatics(layout, className), 0);
  }

  /** Allocates an object that has one reference after its header. */
  public static long recipe() {
    return allocate(0, DATA, HeapType.ofRecipe(), 0);
  }

  public static long voucher() {
    return allocate(0, DATA, HeapType.ofBytes(Kind.VOUCHER), 0);
  }

  /** Allocates a string or a stub with these contents. */
  public static long bytes(Kind kind, byte[] bytes, int group) {
    long address = allocate(group, DATA, HeapType.ofBytes(kind), bytes.length);
    U.copyMemory(bytes, Jdk.ARRAY_BASE, null, address + Header.BYTES, bytes.length);
    return address;
  }

  /** Returns the one string or symbol with these contents, which may have a mirror already. */
  public static long intern(Kind kind, byte[] bytes) {
    return Heap.check(Native.intern(HeapType.ofBytes(kind), bytes));
  }
}
