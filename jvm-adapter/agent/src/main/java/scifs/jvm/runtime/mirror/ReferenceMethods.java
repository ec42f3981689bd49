package scifs.jvm.runtime.mirror;

import static scifs.jvm.runtime.heap.Heap.U;

import java.lang.ref.Reference;
import scifs.jvm.patch.Intercept;
import scifs.jvm.patch.OnEntry;
import scifs.jvm.patch.OnReturn;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.object.Addresses;

/** Corrects the methods of a reference that the JVM has cleared; see {@link Referents}. */
public final class ReferenceMethods {
  private ReferenceMethods() {}

  /** The rewriter also calls this in an override of {@code get} in {@code WeakReference}. */
  @OnReturn("java/lang/ref/SoftReference.get(")
  public static Object afterGet(Object referent, Object reference) {
    Anchor anchor = referent != null ? null : ReferenceFields.anchorOf(reference);
    return anchor == null ? referent : load(anchor);
  }

  /** Returns the mirror of a referent that has lost an earlier one, or null if it is dead. */
  private static Object load(Anchor anchor) {
    long address = anchor.address;
    if (address == 0) {
      return null;
    }
    Object mirror = Mirrors.cached(address);
    // The anchor dies before its address is reused.
    U.loadFence();
    if (mirror != null && anchor.address == address) {
      return mirror;
    }
    if (Thread.holdsLock(Heap.LOCK)) {
      // No mirror can be created here. Only the JDK's caches use references under the lock.
      return Mirrors.find(address);
    }
    return Materializer.loadReferent(anchor, 0);
  }

  @OnReturn("java/lang/ref/Reference.refersTo(")
  public static boolean afterComparing(boolean isSame, Object reference, Object object) {
    // Unless the JVM has cleared the reference, its answer is right.
    Anchor anchor = isSame == (object == null) ? ReferenceFields.anchorOf(reference) : null;
    if (anchor == null) {
      return isSame;
    } else if (object == null) {
      return !Anchors.isAlive(anchor);
    }
    long address = anchor.address;
    return address != 0 && address == Addresses.find(object);
  }

  /** Returns whether a reference that the JVM has cleared must not be enqueued, or not yet. */
  public static boolean isPremature(Object reference) {
    Anchor anchor = ReferenceFields.anchorOf(reference);
    return anchor != null && (anchor == Anchor.CLEARED || Anchors.isAlive(anchor));
  }

  @Intercept(value = "java/lang/ref/Reference.enqueueFromPending", when = "isPremature")
  public static void defer(Object reference) {
    Anchor anchor = ReferenceFields.anchorOf(reference);
    if (anchor != Anchor.CLEARED) {
      Anchors.defer((Reference<?>) reference, anchor);
    }
  }

  /** Precedes the clearing of a reference by the program, after which no collection enqueues it. */
  @OnEntry({"java/lang/ref/Reference.clear(", "java/lang/ref/Reference.enqueue("})
  public static void detach(Object reference) {
    if (ReferenceFields.canHaveAnchor(reference) && !((Reference<?>) reference).refersTo(null)) {
      ReferenceFields.setAnchor(reference, Anchor.CLEARED);
    }
  }

  /**
   * Clears the mirror of a reference that the program has cleared in some JVM. The caller holds the
   * heap's lock, so this must not call a method of the reference, which may be bound to another.
   */
  public static void clearMirror(Object reference) {
    ReferenceFields.setAnchor(reference, Anchor.CLEARED);
    ReferenceFields.setReferent(reference, null);
  }
}
