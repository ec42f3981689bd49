package scifs.jvm.runtime;

import static scifs.jvm.runtime.Heap.U;

import java.lang.ref.Reference;
import java.lang.reflect.Array;
import java.util.List;
import java.util.function.BiFunction;
import jdk.internal.util.Preconditions;
import jdk.internal.vm.annotation.DontInline;
import jdk.internal.vm.annotation.ForceInline;
import scifs.jvm.patch.FilterArgument;
import scifs.jvm.patch.Intercept;
import scifs.jvm.patch.Redirect;

/** Creates, accesses and copies shared arrays. */
public final class Elements {
  /** The offset of a local array's first element. */
  static final long BASE = 16;

  /** The length of a shared array is stored this far before its first element. */
  private static final int LENGTH_DISTANCE = Addresses.HEADER_BYTES - Addresses.LENGTH;

  /** From this size on, threads that write the first elements do not disturb the header's page. */
  private static final long LARGE_BYTES = 64 << 10;

  /** Copies of more references than this stay in the shared heap, and so need no mirrors. */
  private static final int MIRRORED_LENGTH_MAX = 4096;

  /** A smaller copy does not repay a request, and the daemon's readahead serves a larger one. */
  private static final long PREFETCH_BYTES_MIN = 256 << 10;

  private static final long PREFETCH_BYTES_MAX = 4 << 20;

  private Elements() {}

  /** The sources of recent copies. Requesting pages that are present would triple a copy's time. */
  private static final class Prefetched {
    private static final long[] SOURCES = new long[1024];

    static void ensure(long source, long bytes) {
      int index = Marks.mix(source) % SOURCES.length;
      if (SOURCES[index] != source) {
        SOURCES[index] = source;
        Native.prefetch(source, bytes);
      }
    }
  }

  static int dataOffset(Shape shape, int length) {
    boolean isLarge = (long) length << shape.elementShift >= LARGE_BYTES;
    return isLarge ? Addresses.PAGE_BYTES : Addresses.HEADER_BYTES;
  }

  /** Allocates an array without a mirror. Requires {@link Heap#LOCK}. */
  static long allocate(Shape shape, int length) {
    int offset = dataOffset(shape, length);
    int type = HeapType.ofArray(shape, offset == Addresses.PAGE_BYTES);
    long address = Heap.check(Native.allocate(type, length));
    U.putInt(address + offset - LENGTH_DISTANCE, length);
    return address;
  }

  /** Fills a new array. Skipping zeros leaves each page to the node that first uses it. */
  static void copyUnlessZero(Object array, long data, long bytes) {
    for (long start = 0; start < bytes; start += Addresses.PAGE_BYTES) {
      long end = Math.min(bytes, start + Addresses.PAGE_BYTES);
      long offset = start;
      while (offset + 8 <= end && U.getLong(array, BASE + offset) == 0) {
        offset += 8;
      }
      U.copyMemory(array, BASE + offset, null, data + offset, end - offset);
    }
  }

  /** Returns the memory that the elements of an array or a string take up in the JVM's heap. */
  static long localBytes(Object mirror) {
    if (mirror instanceof String string) {
      return Strings.bytesOf(string).length;
    }
    Class<?> type = mirror.getClass();
    return type.isArray() ? (long) Array.getLength(mirror) << Shape.of(type).elementShift : 0;
  }

  /** Returns the address of the first element of a shared array. */
  @ForceInline
  public static long data(Object array, long mark) {
    return Marks.hasAddress(mark) ? Marks.data(mark) : listedData(array);
  }

  @DontInline
  private static long listedData(Object array) {
    long address = Identities.find(array).address;
    return address + dataOffset(Shape.of(array.getClass()), Addresses.lengthAt(address));
  }

  /** Returns the address of an element of a shared array. */
  @ForceInline
  public static long address(Object array, long mark, int index, int shift) {
    long data = data(array, mark);
    return address(data, index, U.getInt(data - LENGTH_DISTANCE), shift);
  }

  @ForceInline
  public static long address(long data, int index, int length, int shift) {
    return data + ((long) Preconditions.checkIndex(index, length, Bounds.FORMATTER) << shift);
  }

  /** Holds state, which this class must not have while the JVM starts. */
  private static final class Bounds implements BiFunction<String, List<Number>, RuntimeException> {
    static final Bounds FORMATTER = new Bounds();

    @Override
    public RuntimeException apply(String check, List<Number> values) {
      return outOfBounds(values.get(0).intValue(), values.get(1).intValue());
    }
  }

  @DontInline
  private static RuntimeException outOfBounds(int index, int length) {
    return new ArrayIndexOutOfBoundsException(
        "Index " + index + " out of bounds for length " + length);
  }

  // The next three serve accesses that have been moved out of a loop.

  @ForceInline
  public static long dataIfShared(Object array) {
    long mark = Marks.ofArray(array);
    return mark < 0 ? data(array, mark) : 0;
  }

  @ForceInline
  public static boolean isInBounds(int index, int length) {
    return index >= 0 && index < length;
  }

  /** Throws what loading an element would. The length is zero if the array is null. */
  @ForceInline
  public static void check(Object array, int index, int length) {
    if (!isInBounds(index, length)) {
      throw array == null ? new NullPointerException() : outOfBounds(index, length);
    }
  }

  /** Throws an exception unless a value may be stored in an array. */
  @ForceInline
  public static void checkStore(Object array, Object value) {
    if (value != null && !array.getClass().getComponentType().isInstance(value)) {
      throw new ArrayStoreException(value.getClass().getName());
    }
  }

  /** Returns the length of a shared array, or zero for a local one. */
  @ForceInline
  public static int length(Object array) {
    long mark = Marks.ofArray(array);
    return mark < 0 ? U.getInt(data(array, mark) - LENGTH_DISTANCE) : 0;
  }

  @Redirect("java/lang/reflect/Array.getLength")
  public static int getLength(Object array) {
    int length = Array.getLength(array);
    return length > 0 ? length : length(array);
  }

  /** Creates an array in the shared heap if the JVM's own heap is short of room. */
  public static Object newArray(int length, Class<?> type) {
    boolean isShared = isShortOfRoom((long) length << Shape.of(type).elementShift);
    return isShared ? newShared(length, type) : Array.newInstance(type.getComponentType(), length);
  }

  /** Creates a large table for a collection. */
  public static Object newArray(int length, Object collection, Class<?> type) {
    boolean isShared = Addresses.isShared(collection);
    return isShared ? newShared(length, type) : Array.newInstance(type.getComponentType(), length);
  }

  public static Object newArray(int rows, int columns, Class<?> type) {
    return newArrays(type, rows, columns);
  }

  public static Object newArray(int planes, int rows, int columns, Class<?> type) {
    return newArrays(type, planes, rows, columns);
  }

  private static Object newArrays(Class<?> type, int... lengths) {
    Class<?> innermost = type;
    double elements = 1;
    for (int i = 0; i < lengths.length; i++) {
      if (lengths[i] < 0) {
        throw new NegativeArraySizeException(Integer.toString(lengths[i]));
      }
      elements *= lengths[i];
      innermost = i == 0 ? type : innermost.getComponentType();
    }
    boolean isShared =
        elements > MIRRORED_LENGTH_MAX
            && isShortOfRoom((long) (elements * (1 << Shape.of(innermost).elementShift)));
    return newArrays(type, lengths, 0, isShared);
  }

  private static Object newArrays(Class<?> type, int[] lengths, int level, boolean isShared) {
    Class<?> component = type.getComponentType();
    int length = lengths[level];
    Object array = isShared ? newShared(length, type) : Array.newInstance(component, length);
    for (int i = 0; level + 1 < lengths.length && i < length; i++) {
      set((Object[]) array, i, newArrays(component, lengths, level + 1, isShared));
    }
    return array;
  }

  private static boolean isShortOfRoom(long bytes) {
    Runtime runtime = Runtime.getRuntime();
    long used = runtime.totalMemory() - runtime.freeMemory();
    return Marks.isActive() && bytes > runtime.maxMemory() / 10 * 6 - used;
  }

  private static Object newShared(int length, Class<?> type) {
    Shape shape = Shape.of(type);
    Object mirror = Array.newInstance(type.getComponentType(), 0);
    Heap.retrying(
        () -> {
          long address = allocate(shape, length);
          Marks.setData(mirror, address + dataOffset(shape, length), false);
          Mirrors.add(address, mirror);
          return address;
        });
    return mirror;
  }

  @ForceInline
  public static long slot(long data, int index) {
    return data + 8L * index;
  }

  /** Loads an element of a shared array, and caches it if the mirror has a body. */
  @DontInline
  public static Object reload(Object[] array, int index) {
    Object value = get(array, index);
    if (index < array.length) {
      array[index] = value;
    }
    return value;
  }

  static Object get(Object[] array, int index) {
    long mark = Marks.ofArray(array);
    return mark >= 0 ? array[index] : References.get(array, address(array, mark, index, 3));
  }

  static void set(Object[] array, int index, Object value) {
    long mark = Marks.ofArray(array);
    if (mark >= 0) {
      array[index] = value;
    } else {
      checkStore(array, value);
      References.put(array, address(array, mark, index, 3), value);
    }
  }

  /** Clones a shared array. */
  public static Object copyOf(Object array) {
    int length = getLength(array);
    Class<?> type = array.getClass();
    boolean isShared = length > MIRRORED_LENGTH_MAX && array instanceof Object[];
    Object copy =
        isShared ? newShared(length, type) : Array.newInstance(type.getComponentType(), length);
    copy(array, 0, copy, 0, length);
    return copy;
  }

  /** Returns a copy of a part of an array in the JVM's heap. */
  static Object localCopy(Object array, int offset, int length) {
    Object copy = Array.newInstance(array.getClass().getComponentType(), length);
    copy(array, offset, copy, 0, length);
    return copy;
  }

  /** Copies the arguments of a reflective call, whose generated code is not rewritten. */
  @FilterArgument({
    "java/lang/reflect/Method.invoke",
    "java/lang/reflect/Constructor.newInstanceWithCaller"
  })
  public static Object[] localArguments(Object[] arguments) {
    return Marks.ofArray(arguments) < 0
        ? (Object[]) localCopy(arguments, 0, length(arguments))
        : arguments;
  }

  public static boolean isLargeAndShared(Object[] array, int newLength) {
    return newLength > MIRRORED_LENGTH_MAX && Marks.ofArray(array) < 0;
  }

  /** Grows a shared list without creating a mirror for each element. */
  @Intercept(
      value = "java/util/Arrays.copyOf([Ljava/lang/Object;ILjava/lang/Class;)",
      when = "isLargeAndShared")
  public static Object[] resize(Object[] array, int newLength, Class<?> type) {
    Object[] copy = (Object[]) newShared(newLength, type);
    copy(array, 0, copy, 0, Math.min(length(array), newLength));
    return copy;
  }

  @ForceInline
  @Redirect("java/lang/System.arraycopy")
  public static void copy(Object from, int fromIndex, Object to, int toIndex, int count) {
    if ((Marks.ofArray(from) | Marks.ofArray(to)) >= 0) {
      System.arraycopy(from, fromIndex, to, toIndex, count);
    } else {
      copyShared(from, fromIndex, to, toIndex, count);
    }
  }

  @DontInline
  private static void copyShared(Object from, int fromIndex, Object to, int toIndex, int count) {
    if (from == null
        || to == null
        || from.getClass() != to.getClass()
        || !from.getClass().isArray()) {
      // This checks only the types.
      System.arraycopy(from, 0, to, 0, 0);
    }
    checkRange("source", from, fromIndex, count);
    checkRange("destination", to, toIndex, count);
    long fromMark = Marks.ofArray(from);
    long toMark = Marks.ofArray(to);
    int shift = Shape.of(from.getClass()).elementShift;
    long source = ((long) fromIndex << shift) + (fromMark < 0 ? data(from, fromMark) : BASE);
    long target = ((long) toIndex << shift) + (toMark < 0 ? data(to, toMark) : BASE);
    long bytes = (long) count << shift;
    if (fromMark < 0 && bytes >= PREFETCH_BYTES_MIN && bytes <= PREFETCH_BYTES_MAX) {
      Prefetched.ensure(source, bytes);
    }
    if (!(from instanceof Object[] references)) {
      U.copyMemory(fromMark < 0 ? null : from, source, toMark < 0 ? null : to, target, bytes);
    } else if (fromMark < 0 && toMark < 0 && to.getClass().isInstance(from)) {
      copyAddresses(source, target, bytes);
    } else {
      for (int i = 0; i < count; i++) {
        set((Object[]) to, toIndex + i, get(references, fromIndex + i));
      }
    }
    Reference.reachabilityFence(from);
    Reference.reachabilityFence(to);
  }

  private static void copyAddresses(long source, long target, long bytes) {
    synchronized (Heap.LOCK) {
      if (!Collector.isMarking()) {
        U.copyMemory(source, target, bytes);
        return;
      }
      for (long done = 0; done < bytes; done += 8) {
        long offset = target <= source ? done : bytes - 8 - done;
        long address = U.getLong(source + offset);
        Collector.log(address);
        U.putLong(target + offset, address);
      }
    }
  }

  /** Uses the messages of HotSpot. */
  private static void checkRange(String role, Object array, int index, int count) {
    int length = getLength(array);
    if (index >= 0 && count >= 0 && count <= length - index) {
      return;
    }
    Class<?> component = array.getClass().getComponentType();
    String bounds =
        " out of bounds for "
            + (component.isPrimitive() ? component : "object array")
            + "["
            + length
            + "]";
    String problem =
        index < 0
            ? role + " index " + index + bounds
            : count < 0
                ? "length " + count + " is negative"
                : "last " + role + " index " + ((long) index + count) + bounds;
    throw new ArrayIndexOutOfBoundsException("arraycopy: " + problem);
  }
}
