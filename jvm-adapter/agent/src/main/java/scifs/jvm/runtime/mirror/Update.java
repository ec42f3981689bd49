package scifs.jvm.runtime.mirror;

import jdk.internal.vm.annotation.ForceInline;
import scifs.jvm.runtime.heap.Bits;

/** An atomic change of a primitive value, which is given as its bits. */
public enum Update {
  SET,
  COMPARE_AND_EXCHANGE,
  ADD,
  ADD_FLOATING,
  OR,
  AND,
  XOR;

  /** Returns the previous value. A null base makes the offset an address. */
  @ForceInline
  public long apply(Object base, long offset, int shift, long operand, long expected) {
    // Starting with a guess fetches the page for writing at once.
    long old = Bits.truncate(expected, shift);
    while (!Bits.compareAndSet(base, offset, shift, old, next(old, shift, operand))) {
      long found = Bits.getVolatile(base, offset, shift);
      if (this == COMPARE_AND_EXCHANGE && found != old) {
        return found;
      }
      old = found;
    }
    return old;
  }

  @ForceInline
  private long next(long old, int shift, long operand) {
    // A switch would need another class, whose initializer runs the JDK's code.
    if (this == SET || this == COMPARE_AND_EXCHANGE) {
      return operand;
    } else if (this == ADD) {
      return old + operand;
    } else if (this == OR) {
      return old | operand;
    } else if (this == AND) {
      return old & operand;
    } else if (this == XOR) {
      return old ^ operand;
    } else if (1 << shift == Float.BYTES) {
      float sum = Float.intBitsToFloat((int) old) + Float.intBitsToFloat((int) operand);
      return Float.floatToRawIntBits(sum);
    }
    double sum = Double.longBitsToDouble(old) + Double.longBitsToDouble(operand);
    return Double.doubleToRawLongBits(sum);
  }
}
