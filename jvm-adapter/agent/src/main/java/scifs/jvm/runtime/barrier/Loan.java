package scifs.jvm.runtime.barrier;

import static scifs.jvm.runtime.heap.Heap.U;

import java.lang.ref.Reference;
import java.util.Objects;
import scifs.jvm.runtime.mirror.Changes;
import scifs.jvm.runtime.object.Jdk;
import scifs.jvm.runtime.object.Marks;
import scifs.jvm.runtime.type.Shape;

/**
 * Lends an array to a native method, and records what that has changed. The method gets a copy of a
 * paged array, and of a shared array of references, which may be unresolved.
 */
public final class Loan {
  private final Object original;
  private final int start;
  private final int length;
  private final Object copy;

  /** The contents at the start of the loan, or null if the original itself is lent. */
  private final Object twin;

  private Loan(Object array, int start, int length) {
    original = array;
    this.start = start;
    this.length = length;
    if (!(array instanceof Object[] ? Marks.ofArray(array) < 0 : Elements.isPaged(array))) {
      copy = array;
      twin = null;
      return;
    }
    // The native method cannot check the range, because it gets only the copy.
    Objects.checkFromIndexSize(start, length, Elements.getLength(array));
    copy = ArrayCopies.localCopy(array, start, length);
    twin = ArrayCopies.localCopy(copy, 0, length);
  }

  public static Loan of(Object array) {
    return new Loan(array, 0, array == null ? 0 : Elements.getLength(array));
  }

  public static Loan of(Object array, int index) {
    if (Marks.ofArray(array) < 0 && !Elements.isInBounds(index, Elements.getLength(array))) {
      throw new ArrayIndexOutOfBoundsException();
    }
    return new Loan(array, index, 1);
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

  /** Stores only what has changed, because other threads may be writing the rest. */
  public void writeBack() {
    if (twin instanceof Object[] before) {
      writeBackReferences(before, (Object[]) copy);
    } else if (twin != null) {
      writeBackBytes();
    } else if (Marks.ofArray(original) < 0) {
      int shift = Shape.of(original.getClass()).elementShift;
      Changes.afterStores(original, (long) start << shift, (long) length << shift);
    }
  }

  private void writeBackReferences(Object[] before, Object[] after) {
    for (int i = 0; i < before.length; i++) {
      if (after[i] != before[i]) {
        References.put((Object[]) original, start + i, after[i]);
      }
    }
  }

  private void writeBackBytes() {
    int shift = Shape.of(original.getClass()).elementShift;
    long data = Elements.data(original, Marks.ofArray(original)) + ((long) start << shift);
    for (long i = 0; i < (long) length << shift; i++) {
      byte value = U.getByte(copy, Jdk.ARRAY_BASE + i);
      if (value != U.getByte(twin, Jdk.ARRAY_BASE + i)) {
        U.putByte(data + i, value);
        Elements.afterPagedStore(original, start + (int) (i >>> shift), shift);
      }
    }
    Reference.reachabilityFence(original);
  }
}
