package scifs.jvm.runtime.barrier;

import static scifs.jvm.runtime.heap.Heap.U;

import java.lang.reflect.Array;
import java.util.List;
import java.util.function.BiFunction;
import jdk.internal.util.Preconditions;
import jdk.internal.vm.annotation.DontInline;
import jdk.internal.vm.annotation.ForceInline;
import scifs.jvm.patch.Redirect;
import scifs.jvm.runtime.CalledByC1;
import scifs.jvm.runtime.heap.Header;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.heap.Pins;
import scifs.jvm.runtime.object.Identities;
import scifs.jvm.runtime.object.Marks;
import scifs.jvm.runtime.object.SharedObject;
import scifs.jvm.runtime.type.Shape;

/** Accesses the elements and the length of shared arrays. */
public final class Elements {
  /** The binary logarithm of a reference's size in the shared heap. */
  private static final int REFERENCE_SHIFT = 3;

  private Elements() {}

  /** Returns the address of the first element of a shared array. */
  @ForceInline
  public static long data(Object array, long mark) {
    return Marks.hasAddress(mark) ? Marks.data(mark) : listedData(array);
  }

  @DontInline
  private static long listedData(Object array) {
    long address = Identities.find(array).address;
    return address + Shape.of(array.getClass()).dataOffset(Header.lengthAt(address));
  }

  /** Returns the address of an element of a shared array. */
  @CalledByC1
  public static long address(Object array, long mark, int index, int shift) {
    long data = data(array, mark);
    return address(data, index, U.getInt(data - Header.LENGTH_DISTANCE), shift);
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

  @CalledByC1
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
  private static void checkStore(Object array, Object value) {
    if (value != null && !array.getClass().getComponentType().isInstance(value)) {
      throw new ArrayStoreException(value.getClass().getName());
    }
  }

  /** Returns the length of a shared array, or zero for a local one. */
  @CalledByC1
  public static int length(Object array) {
    long mark = Marks.ofArray(array);
    return mark < 0 ? U.getInt(data(array, mark) - Header.LENGTH_DISTANCE) : 0;
  }

  @Redirect("java/lang/reflect/Array.getLength")
  public static int getLength(Object array) {
    int length = Array.getLength(array);
    // The local body of a shared array has either the real length or none.
    return length > 0 ? length : length(array);
  }

  @CalledByC1
  public static Object loadByMark(Object[] array, int index, long mark) {
    return load(array, index, data(array, mark));
  }

  /** Returns an element of a shared array of references, whose local body is a cache. */
  @ForceInline
  public static Object load(Object[] array, int index, long data) {
    if (index >= 0 && index < array.length) {
      Object cached = array[index];
      long address = U.getLong(data + ((long) index << REFERENCE_SHIFT));
      // Separate returns keep the JIT from computing a flag and testing it again.
      if (cached instanceof SharedObject object) {
        if (object.$scifs$address == address && address != 0) {
          return cached;
        }
      } else if (cached == null) {
        if (address == 0) {
          return null;
        }
      } else if (Marks.isOfArrayAt(U.getLong(cached, 0L), address)) {
        return cached;
      }
    }
    return reload(array, index);
  }

  /** Loads an element of a shared array, and caches it if the mirror has a body. */
  @DontInline
  private static Object reload(Object[] array, int index) {
    Object value = get(array, index);
    if (index < array.length && array[index] != value) {
      array[index] = value;
    }
    return value;
  }

  /**
   * Loads a volatile field that holds an array of primitive values. Programs expect a few flags in
   * such an array to be volatile too, so their page becomes strict.
   */
  @DontInline
  public static Object getVolatileArray(Object holder, long slot) {
    Object array = References.getVolatile(holder, slot);
    long mark = Marks.ofArray(array);
    if (mark < 0) {
      long data = data(array, mark);
      long bytes = (long) length(array) << Shape.of(array.getClass()).elementShift;
      if (bytes > 0 && bytes <= Heap.PAGE_BYTES) {
        Pins.pin(data);
        Pins.pin(data + bytes - 1);
      }
    }
    return array;
  }

  static Object get(Object[] array, int index) {
    long mark = Marks.ofArray(array);
    if (mark >= 0) {
      return array[index];
    }
    return References.get(array, address(array, mark, index, REFERENCE_SHIFT));
  }

  @DontInline
  public static void store(Object[] array, int index, Object value) {
    long mark = Marks.ofArray(array);
    if (mark >= 0) {
      array[index] = value;
    } else {
      checkStore(array, value);
      References.put(array, address(array, mark, index, REFERENCE_SHIFT), value);
    }
  }
}
