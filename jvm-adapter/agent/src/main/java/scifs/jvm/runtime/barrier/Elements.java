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
import scifs.jvm.runtime.mirror.Changes;
import scifs.jvm.runtime.object.Identities;
import scifs.jvm.runtime.object.Jdk;
import scifs.jvm.runtime.object.Marks;

/** Accesses the elements and the length of shared arrays. */
public final class Elements {
  /** The mode of a shared array that is not paged. It differs from every generation. */
  private static final long REPLICATED = -1;

  /** Is added to the mode of a paged array that another JVM replicates. */
  private static final long RECORDS_STORES = 1;

  private Elements() {}

  /** Returns the address of the first element of a shared array. */
  @ForceInline
  public static long data(Object array, long mark) {
    return Marks.hasAddress(mark) ? Marks.data(mark) : listedData(array);
  }

  /** An array whose elements start on a page of their own has its address from the start. */
  @DontInline
  private static long listedData(Object array) {
    return Identities.find(array).address + Header.BYTES;
  }

  /** Follows a store to a shared array of primitive values that some JVM replicates. */
  @CalledByC1
  public static void afterStore(Object array, int index, int shift) {
    Changes.afterStore(array, data(array, Marks.ofArray(array)), (long) index << shift);
  }

  /**
   * Follows a loop that has stored to the elements between two indexes, in either direction. Each
   * may be one step out of bounds. The array is null if the loop has failed for that reason.
   */
  @CalledByC1
  public static void afterSweep(Object array, int first, int last, int shift) {
    if (Marks.ofArray(array) < 0) {
      recordSweep(array, first, last, shift);
    }
  }

  @DontInline
  private static void recordSweep(Object array, int first, int last, int shift) {
    long from = unwrapped(first);
    long to = unwrapped(last);
    long start = Math.max(0, Math.min(from, to)) << shift;
    // This leaves nothing of a paged array, whose stores have recorded themselves.
    long end = Math.min(Array.getLength(array), Math.max(from, to) + 1) << shift;
    Changes.afterStores(array, data(array, Marks.ofArray(array)), start, end);
  }

  /** An index that is a step beyond the end of a very long array may have overflowed. */
  @ForceInline
  private static long unwrapped(int index) {
    return index < Integer.MIN_VALUE / 2 ? Integer.toUnsignedLong(index) : index;
  }

  /** Follows a store to a paged array, and keeps that alive until then. */
  @ForceInline
  static void afterPagedStore(Object array, int index, int shift) {
    if (Marks.isReplicatedElsewhere(Marks.ofArray(array))) {
      afterStore(array, index, shift);
    }
  }

  @ForceInline
  public static boolean isPaged(Object array) {
    return Marks.ofArray(array) < 0 && Jdk.lengthOf(array) == 0;
  }

  /** Accepts the address of the first element, or the mode of a paged array. */
  @ForceInline
  public static long address(long data, int index, int length, int shift) {
    return (data & ~RECORDS_STORES)
        + ((long) Preconditions.checkIndex(index, length, Bounds.FORMATTER) << shift);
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
  static RuntimeException outOfBounds(int index, int length) {
    return new ArrayIndexOutOfBoundsException(
        "Index " + index + " out of bounds for length " + length);
  }

  /**
   * Returns the address of the elements of a paged array. The result for any other is negative, and
   * equals {@code Marks.generation} for as long as the array is certainly not shared.
   */
  @CalledByC1
  public static long modeOf(Object array) {
    long generation = Marks.generation;
    if (Marks.isActive()) {
      // The generation must not be newer than the mark word.
      U.loadFence();
    }
    long mark = Marks.ofArray(array);
    if (mark >= 0) {
      return generation;
    }
    // C2 inlines this method into each preheader, where its own intrinsic is the smallest code.
    if (Array.getLength(array) > 0) {
      return REPLICATED;
    }
    return data(array, mark) + (Marks.isReplicatedElsewhere(mark) ? RECORDS_STORES : 0);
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

  /** Returns the length of a shared array, or zero for a local one. */
  @CalledByC1
  public static int length(Object array) {
    long mark = Marks.ofArray(array);
    return mark < 0 ? U.getInt(data(array, mark) - Header.LENGTH_DISTANCE) : 0;
  }

  @Redirect("java/lang/reflect/Array.getLength")
  public static int getLength(Object array) {
    int length = Jdk.lengthOf(array);
    if (length < 0) {
      // The JDK's own method throws the exception.
      return Array.getLength(array);
    }
    // The Java object of a paged array is empty.
    return length > 0 ? length : length(array);
  }

  /** Follows a call that may have written to any element, if the array is shared by now. */
  @ForceInline
  public static void afterNativeStores(Object array) {
    if (Marks.ofArray(array) < 0) {
      Changes.afterStores(array, 0, Long.MAX_VALUE);
    }
  }
}
