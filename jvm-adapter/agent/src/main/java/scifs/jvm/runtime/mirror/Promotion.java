package scifs.jvm.runtime.mirror;

import jdk.internal.vm.annotation.DontInline;
import jdk.internal.vm.annotation.ForceInline;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.object.Addresses;
import scifs.jvm.runtime.object.Phase;
import scifs.jvm.runtime.object.SharedObject;
import scifs.jvm.runtime.type.Field;

/** Gives out the addresses of objects, for the heap or for another JVM. */
public final class Promotion {
  private Promotion() {}

  /** Shares an object now, so that another JVM can be given its address, and returns that. */
  @ForceInline
  public static long share(Object object) {
    if (object instanceof SharedObject s && s.$scifs$address > 0) {
      return s.$scifs$address;
    }
    return object == null ? 0 : shareSlowly(object, null, null);
  }

  @DontInline
  private static long shareSlowly(Object object, Object holder, Field field) {
    long address = Addresses.find(object);
    if (address != 0 && Addresses.phaseOf(object) == Phase.SHARED) {
      return address;
    }
    return Publication.share(object, holder, field);
  }

  /**
   * Returns the address of an object that is about to be stored in the heap directly. The next
   * publication shares the object if it is wanted.
   */
  @ForceInline
  public static long refer(Object object, Object holder, Field field) {
    if (object instanceof SharedObject s && s.$scifs$address > 0) {
      return s.$scifs$address;
    }
    return object == null ? 0 : referSlowly(object, holder, field);
  }

  @DontInline
  private static long referSlowly(Object object, Object holder, Field field) {
    if (Peers.isLasting()) {
      return shareSlowly(object, holder, field);
    }
    Pressure.relieve();
    return Heap.retrying(() -> Naming.name(object, holder, field, null));
  }
}
