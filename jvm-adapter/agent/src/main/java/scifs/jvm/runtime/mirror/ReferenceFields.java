package scifs.jvm.runtime.mirror;

import static scifs.jvm.runtime.heap.Heap.U;

import java.lang.ref.PhantomReference;
import java.lang.ref.Reference;
import java.lang.ref.SoftReference;
import java.lang.ref.WeakReference;
import scifs.jvm.rewrite.Names;
import scifs.jvm.runtime.heap.Header;
import scifs.jvm.runtime.object.Jdk;
import scifs.jvm.runtime.object.Marks;
import scifs.jvm.runtime.object.PhantomHandle;
import scifs.jvm.runtime.object.WeakHandle;

/** Accesses the referent of a reference object, and the field that is injected for its anchor. */
public final class ReferenceFields {
  /** Holds state, which this class must not have while the JVM starts. */
  private static final class Offsets {
    static final long REFERENT = Jdk.offset(Reference.class, "referent");

    // The JVM allows no further reference in the common superclass.
    static final long IN_WEAK = Jdk.offset(WeakReference.class, Names.ANCHOR);
    static final long IN_SOFT = Jdk.offset(SoftReference.class, Names.ANCHOR);
    static final long IN_PHANTOM = Jdk.offset(PhantomReference.class, Names.ANCHOR);
  }

  private ReferenceFields() {}

  static void initialize() {
    U.ensureClassInitialized(Offsets.class);
  }

  static boolean isOfRuntime(Object reference) {
    return reference instanceof WeakHandle || reference instanceof PhantomHandle;
  }

  /** Returns false for the references of finalizers and of the runtime itself. */
  static boolean canHaveAnchor(Object reference) {
    return !isOfRuntime(reference) && Marks.isActive() && anchorOffset(reference) != 0;
  }

  private static long anchorOffset(Object reference) {
    if (reference instanceof WeakReference) {
      return Offsets.IN_WEAK;
    } else if (reference instanceof SoftReference) {
      return Offsets.IN_SOFT;
    }
    return reference instanceof PhantomReference ? Offsets.IN_PHANTOM : 0;
  }

  /** Returns null if the reference has no anchor. */
  static Anchor anchorOf(Object reference) {
    if (!canHaveAnchor(reference)) {
      return null;
    }
    Object value = U.getReferenceVolatile(reference, anchorOffset(reference));
    return value instanceof Anchor anchor ? anchor : null;
  }

  /** The value may also be the referent, which the field then keeps alive. */
  static void setAnchor(Object reference, Object value) {
    U.putReferenceVolatile(reference, anchorOffset(reference), value);
  }

  static void setReferent(Object reference, Object referent) {
    U.putReference(reference, Offsets.REFERENT, referent);
  }

  /** Returns the address of a shared reference's referent, which is its first field. */
  public static long slotOf(long reference) {
    return reference + Header.BYTES;
  }
}
