package scifs.jvm.runtime.mirror;

import static scifs.jvm.runtime.heap.Heap.U;

import java.lang.ref.Reference;
import java.lang.ref.SoftReference;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Map;
import jdk.internal.ref.Cleaner;
import scifs.jvm.patch.OnReturn;
import scifs.jvm.runtime.object.Addresses;
import scifs.jvm.runtime.object.Interning;
import scifs.jvm.runtime.object.Marks;
import scifs.jvm.runtime.object.SharedObject;
import scifs.jvm.runtime.object.States;
import scifs.jvm.runtime.type.Finalizers;
import scifs.jvm.runtime.type.Shape;

/**
 * Makes a reference object refer to a shared object instead of to its mirror.
 *
 * <p>The JVM clears a reference when it collects the mirror, although the shared object may live
 * on. Each reference therefore has an injected field with its referent's {@link Anchor}, and a
 * method that finds the reference cleared looks further.
 *
 * <p>If no anchor can stand for the referent, the field keeps the referent itself alive.
 */
public final class Referents {
  // Created on first use, because this class is initialized while the JVM starts.
  private static Map<Object, Object> retained;

  private Referents() {}

  /** Loading a class creates references, so the hooks must not need one once they are active. */
  public static void initialize() {
    ReferenceFields.initialize();
    List<Class<?>> needed =
        List.of(
            Cleaner.class,
            Anchor.class,
            Anchors.class,
            Finalizers.class,
            Observations.class,
            Observations.Entry.class,
            SoftReferences.class);
    for (Class<?> type : needed) {
      U.ensureClassInitialized(type);
    }
  }

  @OnReturn("java/lang/ref/Reference.<init>(Ljava/lang/Object;Ljava/lang/ref/ReferenceQueue;)")
  public static void observe(Object reference, Object referent) {
    if (ReferenceFields.isOfRuntime(reference) || referent == null) {
      return;
    }
    if (!Marks.isActive()) {
      if (referent instanceof SharedObject s && s.$scifs$address == 0) {
        s.$scifs$address = States.OBSERVED;
      }
      return;
    }
    if (!ReferenceFields.canHaveAnchor(reference)) {
      // A finalizer needs the very instance, which is still being constructed.
      markIfLocal(referent);
      Finalizers.onRegistered(referent);
      return;
    }
    // The JVM runs the cleaner of a direct buffer without enqueuing it, so that cannot be deferred.
    boolean needsInstance = reference instanceof Cleaner || Observations.isOfInvocation(referent);
    ReferenceFields.setAnchor(reference, anchorFor(referent, needsInstance));
    if (reference instanceof SoftReference<?> soft) {
      SoftReferences.add(soft);
    }
    Reference.reachabilityFence(referent);
  }

  /** Returns an anchor, the referent if that must be kept, or null if only this JVM decides. */
  private static Object anchorFor(Object referent, boolean needsInstance) {
    if (!mayGetState(referent)) {
      return null;
    }
    Anchor anchor = hasState(referent) ? null : Observations.observe(referent, needsInstance);
    if (!hasState(referent)) {
      return anchor;
    }
    if (Observations.usesAddressField(referent) && Shape.of(referent.getClass()).isBound) {
      // Its owner may collect it without asking the other JVMs.
      return Addresses.isShared(referent) && !Exports.isOwn(referent) ? referent : null;
    }
    // Any JVM may have an equal literal, of which the heap does not know.
    if (needsInstance || referent instanceof String string && Interning.decide(string)) {
      return referent;
    }
    return Anchors.at(Addresses.find(referent));
  }

  /** Returns false for objects such as classes, which the heap can only describe. */
  private static boolean mayGetState(Object object) {
    return object instanceof SharedObject
        || object.getClass().isArray()
        || object.getClass() == Object.class
        || Observations.isOfInvocation(object);
  }

  /** A handle counts too, because it may be shared at any time. */
  private static boolean hasState(Object object) {
    if (Observations.usesAddressField(object)) {
      long state = ((SharedObject) object).$scifs$address;
      return state > 0 || States.isNamed(state);
    }
    return Addresses.find(object) != 0;
  }

  /** Follows the naming of an instance whose previous state was an observed one. */
  static void attach(Object instance, long state, long address) {
    Anchor anchor =
        States.hasKey(state) ? Observations.anchorOf(instance, States.keyOf(state)) : null;
    attachOrRetain(instance, anchor, address);
  }

  /** Follows the naming of an object whose address is in the side table. */
  static void attachIfObserved(Object object, long address) {
    int hash = System.identityHashCode(object);
    if (Observations.contains(object, hash)) {
      attachOrRetain(object, Observations.anchorOf(object, hash), address);
    }
  }

  private static void attachOrRetain(Object object, Anchor anchor, long address) {
    // Two copies of a member get the same address if their hashes collide.
    if (anchor == null || Anchors.contains(address)) {
      retain(object);
      Finalizers.onRetained(object);
    } else {
      Anchors.add(anchor, address);
    }
  }

  /**
   * Has a local object retained if it ever gets an address. That may be happening right now, so the
   * caller must look for an address afterwards.
   */
  public static void markIfLocal(Object object) {
    if (object != null && mayGetState(object)) {
      Observations.observe(object, true);
    }
  }

  /** Keeps an object, and its counterpart in the shared heap, for as long as this JVM runs. */
  public static synchronized void retain(Object object) {
    if (retained == null) {
      retained = new IdentityHashMap<>();
    }
    retained.put(object, object);
  }
}
