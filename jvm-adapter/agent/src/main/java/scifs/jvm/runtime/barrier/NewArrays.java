package scifs.jvm.runtime.barrier;

import java.lang.reflect.Array;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.heap.Lane;
import scifs.jvm.runtime.mirror.Mirrors;
import scifs.jvm.runtime.object.Addresses;
import scifs.jvm.runtime.object.Marks;
import scifs.jvm.runtime.type.Allocator;
import scifs.jvm.runtime.type.Shape;

/** Creates large arrays, in the shared heap if that is where they will end up or must go. */
public final class NewArrays {
  /** The elements of smaller arrays of arrays are not worth asking the JVM for its free memory. */
  private static final int SMALL_ELEMENTS_MAX = 4096;

  private NewArrays() {}

  /** Creates an array in the shared heap if the JVM's own heap is short of room. */
  public static Object newArray(int length, Class<?> type) {
    long bytes = (long) length << Shape.of(type).elementShift;
    return create(length, type, isShortOfRoom(bytes));
  }

  /** Creates a large table for a collection. */
  public static Object newArray(int length, Object collection, Class<?> type) {
    return create(length, type, Addresses.isShared(collection));
  }

  public static Object newArray(int rows, int columns, Class<?> type) {
    return newArrays(type, rows, columns);
  }

  public static Object newArray(int planes, int rows, int columns, Class<?> type) {
    return newArrays(type, planes, rows, columns);
  }

  private static Object newArrays(Class<?> type, int... lengths) {
    // The product can exceed the range of a long.
    double elements = 1;
    for (int length : lengths) {
      if (length < 0) {
        throw new NegativeArraySizeException(Integer.toString(length));
      }
      elements *= length;
    }
    boolean isShared = false;
    if (elements > SMALL_ELEMENTS_MAX) {
      Class<?> innermost = type;
      for (int level = 1; level < lengths.length; level++) {
        innermost = innermost.getComponentType();
      }
      int elementBytes = 1 << Shape.of(innermost).elementShift;
      isShared = isShortOfRoom((long) (elements * elementBytes));
    }
    return createNested(type, lengths, 0, isShared);
  }

  private static Object createNested(Class<?> type, int[] lengths, int level, boolean isShared) {
    int length = lengths[level];
    Object array = create(length, type, isShared);
    if (level + 1 < lengths.length) {
      for (int i = 0; i < length; i++) {
        Object element = createNested(type.getComponentType(), lengths, level + 1, isShared);
        Elements.store((Object[]) array, i, element);
      }
    }
    return array;
  }

  /** Returns whether an allocation would fill more than 60 % of the JVM's heap. */
  private static boolean isShortOfRoom(long bytes) {
    Runtime runtime = Runtime.getRuntime();
    long used = runtime.totalMemory() - runtime.freeMemory();
    return Marks.isActive() && bytes > runtime.maxMemory() / 10 * 6 - used;
  }

  static Object create(int length, Class<?> type, boolean isShared) {
    if (isShared) {
      return createShared(length, type);
    }
    return Array.newInstance(type.getComponentType(), length);
  }

  /** Returns a mirror without a body. */
  static Object createShared(int length, Class<?> type) {
    Shape shape = Shape.of(type);
    Object mirror = Array.newInstance(type.getComponentType(), 0);
    Mirrors.relievePressure();
    Heap.retrying(
        () -> {
          long address = Allocator.array(shape, length, Allocator.ownGroup());
          Marks.setData(mirror, address + shape.dataOffset(length), false);
          Mirrors.add(Lane.current(), address, mirror);
          return address;
        });
    return mirror;
  }
}
