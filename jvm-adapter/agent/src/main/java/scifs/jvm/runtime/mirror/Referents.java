package scifs.jvm.runtime.mirror;

import java.lang.ref.Reference;
import java.util.ArrayList;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Map;
import scifs.jvm.patch.OnReturn;
import scifs.jvm.runtime.object.Addresses;
import scifs.jvm.runtime.object.Identities;
import scifs.jvm.runtime.object.Marks;
import scifs.jvm.runtime.object.SharedObject;
import scifs.jvm.runtime.object.States;
import scifs.jvm.runtime.object.WeakHandle;

/**
 * Keeps the mirrors that must not be replaced by new ones. The JVM would otherwise clear a weak
 * reference, or finalize an object, while the shared object is still in use.
 */
public final class Referents {
  /** Keeps a referent for as long as its reference object is in use. */
  private static final class Pin extends WeakHandle {
    final Object referent;

    Pin(Object reference, Object referent) {
      super(reference);
      this.referent = referent;
    }
  }

  // Created on first use, because this class is initialized while the JVM starts.
  private static Map<Object, Object> retained;
  private static List<Pin> pins;

  private static int pinsAfterPurge;

  private Referents() {}

  @OnReturn("java/lang/ref/Reference.<init>(Ljava/lang/Object;Ljava/lang/ref/ReferenceQueue;)")
  public static void observe(Object reference, Object referent) {
    if (reference instanceof WeakHandle) {
      return;
    }
    markIfLocal(referent);
    if (hasStateInHeap(referent) && !Exports.isOwn(referent)) {
      pin(new Pin(reference, referent));
    }
  }

  /**
   * Has a local object retained if it ever gets an address. That may be happening right now, so the
   * caller must look for an address afterwards.
   */
  public static void markIfLocal(Object object) {
    if (object instanceof SharedObject s) {
      if (s.$scifs$address == 0 && !Marks.isActive()) {
        s.$scifs$address = States.OBSERVED;
      } else if (s.$scifs$address == 0) {
        States.replace(s, 0, States.OBSERVED);
      }
    } else if (lacksAddressField(object) && Marks.isActive() && Addresses.find(object) == 0) {
      // This gives an array a hash, so its address will go into the same entry.
      Identities.list(object, null).isObserved = true;
    }
  }

  private static boolean lacksAddressField(Object object) {
    return object != null && (object.getClass().isArray() || object.getClass() == Object.class);
  }

  /** A handle counts too, because it may be shared at any time. */
  private static boolean hasStateInHeap(Object object) {
    if (object instanceof SharedObject s) {
      return s.$scifs$address > 0 || States.isNamed(s.$scifs$address);
    }
    return lacksAddressField(object) && Marks.isActive() && Addresses.find(object) != 0;
  }

  private static synchronized void pin(Pin pin) {
    if (pins == null) {
      pins = new ArrayList<>();
    }
    pins.add(pin);
    if (pins.size() > 2 * pinsAfterPurge) {
      purge();
    }
  }

  /** Releases the referents of references that have been cleared or collected. */
  @SuppressWarnings("unchecked")
  static synchronized void purge() {
    if (pins == null) {
      return;
    }
    List<Pin> kept = new ArrayList<>();
    for (Pin pin : pins) {
      if (pin.get() instanceof Reference<?> reference
          && ((Reference<Object>) reference).refersTo(pin.referent)) {
        kept.add(pin);
      }
    }
    pins = kept;
    pinsAfterPurge = kept.size();
  }

  /** Keeps an object, and its counterpart in the shared heap, for as long as this JVM runs. */
  public static synchronized void retain(Object object) {
    if (retained == null) {
      retained = new IdentityHashMap<>();
    }
    retained.put(object, object);
  }
}
