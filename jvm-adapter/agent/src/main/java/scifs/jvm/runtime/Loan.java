package scifs.jvm.runtime;

import static scifs.jvm.runtime.Heap.U;

import java.lang.ref.Reference;
import java.lang.reflect.Array;

/** Lends a copy of a shared array to a native method, and writes back what that has changed. */
public final class Loan {
  private final Object original;
  private final int start;
  private final Object copy;

  /** The contents at the start of the loan, or null if the original itself is lent. */
  private final Object twin;

  private Loan(Object array, int start, int length) {
    original = array;
    this.start = start;
    boolean isShared = Marks.ofArray(array) < 0;
    if (isShared && (start < 0 || length < 0 || length > Elements.getLength(array) - start)) {
      throw new ArrayIndexOutOfBoundsException();
    }
    copy = isShared ? Elements.localCopy(array, start, length) : array;
    twin = isShared ? Elements.localCopy(copy, 0, length) : null;
  }

  public static Loan of(Object array) {
    return new Loan(array, 0, Elements.length(array));
  }

  public static Loan of(Object array, int offset, int length) {
    return new Loan(array, offset, length);
  }

  public Object array() {
    return copy;
  }

  /** Returns the position of the lent range in {@link #array}. */
  public int offset() {
    return twin == null ? start : 0;
  }

  public void writeBack() {
    if (twin instanceof Object[] before) {
      for (int i = 0; i < before.length; i++) {
        if (((Object[]) copy)[i] != before[i]) {
          Elements.set((Object[]) original, start + i, ((Object[]) copy)[i]);
        }
      }
    } else if (twin != null) {
      int shift = Shape.of(original.getClass()).elementShift;
      long data = Elements.data(original, Marks.ofArray(original)) + ((long) start << shift);
      for (long i = 0, bytes = (long) Array.getLength(twin) << shift; i < bytes; i++) {
        byte value = U.getByte(copy, Elements.BASE + i);
        if (value != U.getByte(twin, Elements.BASE + i)) {
          U.putByte(data + i, value);
        }
      }
      Reference.reachabilityFence(original);
    }
  }
}
