package scifs.jvm.runtime.barrier;

import java.lang.reflect.Array;
import scifs.jvm.runtime.Native;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.mirror.Materializer;
import scifs.jvm.runtime.mirror.Mirrors;
import scifs.jvm.runtime.mirror.Peers;
import scifs.jvm.runtime.mirror.Pressure;
import scifs.jvm.runtime.mirror.Promotion;
import scifs.jvm.runtime.monitor.ThreadContext;
import scifs.jvm.runtime.object.Addresses;
import scifs.jvm.runtime.object.Marks;
import scifs.jvm.runtime.object.Phase;
import scifs.jvm.runtime.type.Allocator;
import scifs.jvm.runtime.type.Shape;

/**
 * Creates large arrays. One of primitive values can be <em>paged</em>: only the shared heap has its
 * elements, and nodes fetch the pages they use.
 *
 * <p>That suits the very large arrays of the main thread, which other threads tend to divide among
 * themselves. Those of a worker are more often its own buffers, like the dictionary of XZ for Java,
 * and are several times faster in the JVM's heap. They are paged only in other JVMs that use them.
 */
public final class NewArrays {
  /** The elements of smaller arrays of arrays are not worth asking the JVM for its free memory. */
  private static final int SMALL_ELEMENTS_MAX = 4096;

  private static volatile boolean hasWarned;

  private NewArrays() {}

  public static Object newArray(int length, Class<?> type) {
    long bytes = (long) length << Shape.of(type).elementShift;
    boolean isVeryLarge = Peers.exist() && bytes >= Materializer.PAGED_BYTES_MIN;
    return create(length, type, isVeryLarge ? !staysLocal(bytes) : isShortOfRoom(bytes));
  }

  private static boolean staysLocal(long bytes) {
    return !Materializer.PAGES_FOR_ALL_THREADS
        && !ThreadContext.of(Thread.currentThread()).isMain
        && Pressure.hasRoomToSpare(bytes);
  }

  /** Creates a large table for a collection, which is a good time to look at the JVM's heap. */
  public static Object newArray(int length, Object collection, Class<?> type) {
    Object table = Array.newInstance(type.getComponentType(), length);
    if (Marks.isActive()) {
      Pressure.measureForTable(length);
      // The entries of a local table could not be evicted while the collection moves them there.
      if (Pressure.isSpilling() && Addresses.isShared(collection)) {
        Promotion.share(table);
      }
    }
    return table;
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
    boolean isPaged = false;
    if (elements > SMALL_ELEMENTS_MAX) {
      Class<?> innermost = type;
      for (int level = 1; level < lengths.length; level++) {
        innermost = innermost.getComponentType();
      }
      int elementBytes = 1 << Shape.of(innermost).elementShift;
      isPaged = isShortOfRoom((long) (elements * elementBytes));
    }
    return createNested(type, lengths, 0, isPaged);
  }

  private static Object createNested(Class<?> type, int[] lengths, int level, boolean isPaged) {
    int length = lengths[level];
    Object array = create(length, type, isPaged);
    if (level + 1 < lengths.length) {
      for (int i = 0; i < length; i++) {
        Object element = createNested(type.getComponentType(), lengths, level + 1, isPaged);
        ((Object[]) array)[i] = element;
      }
    }
    return array;
  }

  private static boolean isShortOfRoom(long bytes) {
    boolean isShort = Marks.isActive() && Pressure.isShortOfRoom(bytes);
    if (isShort && !hasWarned) {
      hasWarned = true;
      Native.warn(
          "scifs: "
              + Heap.jvmName()
              + " creates large arrays in the shared heap while its own is nearly full, which is"
              + " slower; raise -Xmx if its machine has room");
    }
    return isShort;
  }

  private static Object create(int length, Class<?> type, boolean prefersPages) {
    if (prefersPages && type.getComponentType().isPrimitive()) {
      return createPaged(length, type);
    }
    return Array.newInstance(type.getComponentType(), length);
  }

  private static Object createPaged(int length, Class<?> type) {
    Shape shape = Shape.of(type);
    Object mirror = Array.newInstance(type.getComponentType(), 0);
    Pressure.relieve();
    Heap.retrying(() -> {
      long address = Allocator.pagedArray(shape, length);
      Marks.setAddress(mirror, address, shape.pagedDataOffset(length), Phase.SHARED);
      Mirrors.add(address, mirror);
      return address;
    });
    return mirror;
  }
}
