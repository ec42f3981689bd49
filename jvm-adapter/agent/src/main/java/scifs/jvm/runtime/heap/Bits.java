package scifs.jvm.runtime.heap;

import static scifs.jvm.runtime.heap.Heap.U;

import jdk.internal.vm.annotation.ForceInline;

/**
 * Accesses a primitive value of any type, whose size is given as a binary logarithm. A null base
 * makes the offset an address. Results are extended with zeros.
 */
public final class Bits {
  private Bits() {}

  @ForceInline
  public static long truncate(long bits, int shift) {
    return bits & (-1L >>> (Long.SIZE - (Byte.SIZE << shift)));
  }

  @ForceInline
  public static long get(Object base, long offset, int shift) {
    return switch (shift) {
      case 0 -> U.getByte(base, offset) & 0xffL;
      case 1 -> U.getChar(base, offset);
      case 2 -> U.getInt(base, offset) & 0xffff_ffffL;
      default -> U.getLong(base, offset);
    };
  }

  @ForceInline
  public static long getVolatile(Object base, long offset, int shift) {
    return switch (shift) {
      case 0 -> U.getByteVolatile(base, offset) & 0xffL;
      case 1 -> U.getCharVolatile(base, offset);
      case 2 -> U.getIntVolatile(base, offset) & 0xffff_ffffL;
      default -> U.getLongVolatile(base, offset);
    };
  }

  /**
   * An atomic instruction fetches its page for writing at once, even if it fails. An addition would
   * not do, because it starts with a load until C2 has compiled it.
   */
  public static long loadForWriting(long word) {
    return U.compareAndExchangeLong(null, word, -1, -1);
  }

  @ForceInline
  public static void put(Object base, long offset, int shift, long bits) {
    switch (shift) {
      case 0 -> U.putByte(base, offset, (byte) bits);
      case 1 -> U.putChar(base, offset, (char) bits);
      case 2 -> U.putInt(base, offset, (int) bits);
      default -> U.putLong(base, offset, bits);
    }
  }

  @ForceInline
  public static boolean compareAndSet(Object base, long offset, int shift, long old, long bits) {
    return switch (shift) {
      case 0 -> U.compareAndSetByte(base, offset, (byte) old, (byte) bits);
      case 1 -> U.compareAndSetChar(base, offset, (char) old, (char) bits);
      case 2 -> U.compareAndSetInt(base, offset, (int) old, (int) bits);
      default -> U.compareAndSetLong(base, offset, old, bits);
    };
  }
}
