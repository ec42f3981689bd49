package scifs.jvm.runtime;

import java.lang.ref.Reference;
import java.util.ArrayList;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Map;
import scifs.jvm.patch.OnEntry;
import scifs.jvm.patch.OnReturn;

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
    if (referent instanceof SharedObject s && s.$scifs$address == 0) {
      s.$scifs$address = Addresses.OBSERVED;
    } else if (Addresses.isShared(referent)) {
      pin(new Pin(reference, referent));
    }
  }

  private static synchronized void pin(Pin pin) {
    pins = pins == null ? new ArrayList<>() : pins;
    pins.add(pin);
    if (pins.size() > 2 * pinsAfterPurge) {
      purge();
    }
  }

  /** Releases the referents of references that have been cleared or collected. */
  @SuppressWarnings("unchecked")
  static synchronized void purge() {
    List<Pin> kept = new ArrayList<>();
    for (Pin pin : pins == null ? kept : pins) {
      if (pin.get() instanceof Reference<?> reference
          && ((Reference<Object>) reference).refersTo(pin.referent)) {
        kept.add(pin);
      }
    }
    pins = kept;
    pinsAfterPurge = kept.size();
  }

  /** Keeps an object, and its counterpart in the shared heap, for as long as this JVM runs. */
  static synchronized void retain(Object object) {
    retained = retained == null ? new IdentityHashMap<>() : retained;
    retained.put(object, object);
  }

  /** Clears a shared reference in all JVMs. */
  @OnEntry({"java/lang/ref/Reference.clear(", "java/lang/ref/Reference.enqueue("})
  public static void beforeClearing(Object reference) {
    if (Addresses.isShared(reference) && Heap.U.getAndSetLong(null, slotOf(reference), 0) != 0) {
      FinalFields.onChange(reference);
    }
  }

  /** Updates the mirror of a reference that another JVM may have cleared. */
  static void refresh(Reference<?> mirror) {
    if (Heap.U.getLong(slotOf(mirror)) == 0) {
      Jdk.set(mirror, Reference.class, "referent", null);
    }
  }

  /** The referent is the first shared field. */
  private static long slotOf(Object reference) {
    return ((SharedObject) reference).$scifs$address + Addresses.HEADER_BYTES;
  }
}
