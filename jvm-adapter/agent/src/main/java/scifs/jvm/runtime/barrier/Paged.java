package scifs.jvm.runtime.barrier;

import static scifs.jvm.runtime.heap.Heap.U;

import java.lang.ref.Reference;
import jdk.internal.vm.annotation.ForceInline;
import scifs.jvm.runtime.CalledByC1;
import scifs.jvm.runtime.heap.Header;
import scifs.jvm.runtime.object.Marks;

/**
 * Accesses the elements of a paged array. Barriers call this for every array whose Java object is
 * empty, so it also throws the exception for one that really is.
 */
public final class Paged {
  private Paged() {}

  @ForceInline
  private static long address(Object array, int index, int shift) {
    long mark = Marks.ofArray(array);
    if (mark >= 0) {
      throw Elements.outOfBounds(index, 0);
    }
    long data = Elements.data(array, mark);
    return Elements.address(data, index, U.getInt(data - Header.LENGTH_DISTANCE), shift);
  }

  @CalledByC1
  public static boolean get(boolean[] array, int index) {
    boolean value = U.getBoolean(null, address(array, index, 0));
    Reference.reachabilityFence(array);
    return value;
  }

  @CalledByC1
  public static void put(boolean[] array, int index, boolean value) {
    U.putBoolean(null, address(array, index, 0), value);
    Elements.afterPagedStore(array, index, 0);
  }

  @CalledByC1
  public static byte get(byte[] array, int index) {
    byte value = U.getByte(null, address(array, index, 0));
    Reference.reachabilityFence(array);
    return value;
  }

  @CalledByC1
  public static void put(byte[] array, int index, byte value) {
    U.putByte(null, address(array, index, 0), value);
    Elements.afterPagedStore(array, index, 0);
  }

  @CalledByC1
  public static char get(char[] array, int index) {
    char value = U.getChar(null, address(array, index, 1));
    Reference.reachabilityFence(array);
    return value;
  }

  @CalledByC1
  public static void put(char[] array, int index, char value) {
    U.putChar(null, address(array, index, 1), value);
    Elements.afterPagedStore(array, index, 1);
  }

  @CalledByC1
  public static short get(short[] array, int index) {
    short value = U.getShort(null, address(array, index, 1));
    Reference.reachabilityFence(array);
    return value;
  }

  @CalledByC1
  public static void put(short[] array, int index, short value) {
    U.putShort(null, address(array, index, 1), value);
    Elements.afterPagedStore(array, index, 1);
  }

  @CalledByC1
  public static int get(int[] array, int index) {
    int value = U.getInt(null, address(array, index, 2));
    Reference.reachabilityFence(array);
    return value;
  }

  @CalledByC1
  public static void put(int[] array, int index, int value) {
    U.putInt(null, address(array, index, 2), value);
    Elements.afterPagedStore(array, index, 2);
  }

  @CalledByC1
  public static float get(float[] array, int index) {
    float value = U.getFloat(null, address(array, index, 2));
    Reference.reachabilityFence(array);
    return value;
  }

  @CalledByC1
  public static void put(float[] array, int index, float value) {
    U.putFloat(null, address(array, index, 2), value);
    Elements.afterPagedStore(array, index, 2);
  }

  @CalledByC1
  public static long get(long[] array, int index) {
    long value = U.getLong(null, address(array, index, 3));
    Reference.reachabilityFence(array);
    return value;
  }

  @CalledByC1
  public static void put(long[] array, int index, long value) {
    U.putLong(null, address(array, index, 3), value);
    Elements.afterPagedStore(array, index, 3);
  }

  @CalledByC1
  public static double get(double[] array, int index) {
    double value = U.getDouble(null, address(array, index, 3));
    Reference.reachabilityFence(array);
    return value;
  }

  @CalledByC1
  public static void put(double[] array, int index, double value) {
    U.putDouble(null, address(array, index, 3), value);
    Elements.afterPagedStore(array, index, 3);
  }
}
