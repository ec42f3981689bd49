package scifs.jvm.runtime.object;

import jdk.internal.vm.annotation.ForceInline;
import scifs.jvm.runtime.heap.Heap;

/** Maps Java objects to their addresses in the shared heap, and to their {@link Phase}. */
public final class Addresses {
  private Addresses() {}

  /** Returns whether the heap has the state of an instance or an array. */
  @ForceInline
  public static boolean isShared(Object object) {
    return object instanceof SharedObject s ? s.$scifs$address > 0 : Marks.ofArray(object) < 0;
  }

  /** Returns whether an instance or an array is neither shared nor frozen. */
  @ForceInline
  public static boolean isLocal(Object object) {
    if (object instanceof SharedObject s) {
      long state = s.$scifs$address;
      return state == 0 || state < 0 && !States.isFrozen(state);
    }
    return Marks.isLocal(Marks.ofArray(object));
  }

  /** Returns the object's address, or zero if it has none. */
  public static long find(Object object) {
    if (object instanceof SharedObject s) {
      long state = s.$scifs$address;
      if (state >= 0) {
        return state;
      } else if (States.isNamed(state)) {
        return States.addressOf(state);
      } else if (States.isObserved(state)) {
        return 0;
      }
    } else {
      long mark = Marks.ofArray(object);
      if (Marks.hasAddress(mark)) {
        return Marks.address(mark);
      }
      // A lookup in the table would give the object a hash, and so take the place of its address.
      if (Marks.isBlank(mark)) {
        return 0;
      }
    }
    Identities.Entry entry = Identities.find(object);
    return entry == null ? 0 : entry.address;
  }

  /** The object must have an address. One that the heap merely describes counts as shared. */
  public static Phase phaseOf(Object object) {
    if (object instanceof SharedObject s) {
      long state = s.$scifs$address;
      if (state > 0) {
        return Phase.SHARED;
      } else if (States.isNamed(state)) {
        return States.isFrozen(state) ? Phase.FROZEN : Phase.NAMED;
      }
    } else if (Jdk.isArray(object)) {
      return Marks.phaseOf(Marks.ofArray(object));
    }
    return Identities.find(object).phase;
  }

  /** Changes the phase of an object that is not shared yet. Requires the heap's lock. */
  public static void setPhase(Object object, Phase phase) {
    Heap.U.storeFence();
    if (object instanceof SharedObject s && States.isNamed(s.$scifs$address)) {
      s.$scifs$address = States.of(States.addressOf(s.$scifs$address), phase);
    } else if (Jdk.isArray(object)) {
      Marks.setPhase(object, phase);
    } else {
      Identities.find(object).phase = phase;
    }
    Heap.U.storeFence();
  }

  /** Returns whether an instance is shared, after waiting for a thread that may be sharing it. */
  public static boolean isSharedAfterPublication(Object object) {
    if (object instanceof SharedObject s && States.isNamed(s.$scifs$address)) {
      synchronized (Heap.LOCK) {
        return isShared(object);
      }
    }
    return isShared(object);
  }

  /** Returns once an object is not frozen, or at once in the thread that has frozen it. */
  public static void awaitThaw(Object object) {
    if (find(object) != 0 && phaseOf(object) == Phase.FROZEN) {
      synchronized (Heap.LOCK) {
        // No object stays frozen after the lock has been released.
      }
    }
  }
}
