package scifs.jvm.runtime.barrier;

import static scifs.jvm.runtime.heap.Heap.U;

import java.lang.ref.Reference;
import java.lang.reflect.Array;
import java.util.IdentityHashMap;
import java.util.Map;
import scifs.jvm.runtime.mirror.Materializer;
import scifs.jvm.runtime.object.Jdk;
import scifs.jvm.runtime.object.Marks;
import scifs.jvm.runtime.type.Shape;

/**
 * Lends a shared primitive array that native code finds in a field. Other threads read that field
 * too, so it cannot refer to a copy. The elements go into the mirror's own body instead, which
 * barriers ignore. Concurrent calls share one loan, or each would overwrite the other's stores.
 */
final class BodyLoan {
  /** The open loans by their mirror. This is also the lock of their state. */
  private static final Map<Object, BodyLoan> OPEN = new IdentityHashMap<>();

  private final Object mirror;
  private final long data;

  /** The contents when the body and the heap last agreed. */
  private final byte[] twin;

  private int calls;

  private BodyLoan(Object mirror, int bytes) {
    this.mirror = mirror;
    data = Elements.data(mirror, Marks.ofArray(mirror));
    twin = new byte[bytes];
    U.copyMemory(null, data, twin, Jdk.ARRAY_BASE, bytes);
    U.copyMemory(twin, Jdk.ARRAY_BASE, mirror, Jdk.ARRAY_BASE, bytes);
  }

  /** Returns null if the array is too large, or its mirror has no body. */
  static BodyLoan open(Object mirror) {
    int length = Elements.getLength(mirror);
    long bytes = (long) length << Shape.of(mirror.getClass()).elementShift;
    if (bytes > Materializer.NATIVE_BODY_BYTES_MAX || Array.getLength(mirror) != length) {
      return null;
    }
    synchronized (OPEN) {
      BodyLoan loan = OPEN.get(mirror);
      if (loan == null) {
        loan = new BodyLoan(mirror, (int) bytes);
        OPEN.put(mirror, loan);
      } else {
        loan.reconcile(true);
      }
      loan.calls++;
      return loan;
    }
  }

  void close() {
    synchronized (OPEN) {
      reconcile(false);
      calls--;
      if (calls == 0) {
        OPEN.remove(mirror);
      }
    }
  }

  /** Stores what native code has changed, and optionally loads what other threads have. */
  private void reconcile(boolean loads) {
    for (int i = 0; i < twin.length; i++) {
      byte own = U.getByte(mirror, Jdk.ARRAY_BASE + i);
      if (own != twin[i]) {
        twin[i] = own;
        U.putByte(data + i, own);
      } else if (loads && U.getByte(data + i) != own) {
        twin[i] = U.getByte(data + i);
        U.putByte(mirror, Jdk.ARRAY_BASE + i, twin[i]);
      }
    }
    Reference.reachabilityFence(mirror);
  }
}
