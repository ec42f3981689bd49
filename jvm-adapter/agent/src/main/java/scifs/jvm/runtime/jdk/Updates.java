package scifs.jvm.runtime.jdk;

import static scifs.jvm.runtime.heap.Heap.U;

import java.lang.ref.Reference;
import java.lang.reflect.AccessibleObject;
import java.util.function.LongConsumer;
import scifs.jvm.patch.OnEntry;
import scifs.jvm.patch.OnReturn;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.mirror.Mirrors;
import scifs.jvm.runtime.mirror.ReferenceFields;
import scifs.jvm.runtime.mirror.ReferenceMethods;
import scifs.jvm.runtime.object.Addresses;
import scifs.jvm.runtime.object.SharedObject;
import scifs.jvm.runtime.symbol.Members;

/**
 * Propagates the rare changes to values that each mirror has copied: the referent of a reference
 * object, and the accessibility of a member.
 */
public final class Updates {
  private static LongConsumer broadcast;

  private Updates() {}

  /** Sets the function that calls {@link #refresh} in every JVM. */
  public static void setBroadcast(LongConsumer function) {
    broadcast = function;
  }

  private static void refreshEverywhere(Object object) {
    broadcast.accept(Addresses.find(object));
    Reference.reachabilityFence(object);
  }

  @OnReturn("java/lang/reflect/AccessibleObject.setAccessible0")
  public static boolean afterSettingAccessibility(boolean isAccessible, AccessibleObject member) {
    long address = Addresses.find(member);
    if (address > 0 && isAccessible != Members.isAccessibleAt(address)) {
      Members.storeAccessibility(member, address);
      refreshEverywhere(member);
    }
    return isAccessible;
  }

  /** Clears a shared reference in all JVMs. Another thread may have just copied its referent. */
  @OnReturn("java/lang/ref/Reference.clear(")
  @OnEntry("java/lang/ref/Reference.enqueue(")
  public static void clearEverywhere(Object reference) {
    if (!Addresses.isSharedAfterPublication(reference)) {
      return;
    }
    long previous = U.getAndSetLong(null, referentSlot(reference), 0);
    if (previous != 0) {
      refreshEverywhere(reference);
    }
  }

  /**
   * Updates this JVM's mirror of an address. It creates no mirror, because the caller may be
   * initializing the object's class.
   */
  public static void refresh(long address) {
    synchronized (Heap.LOCK) {
      reload(address);
    }
  }

  private static void reload(long address) {
    Object found = Mirrors.find(address);
    if (found instanceof AccessibleObject member) {
      Members.loadAccessibility(member, address);
    } else if (found instanceof Reference && U.getLong(referentSlot(found)) == 0) {
      ReferenceMethods.clearMirror(found);
    }
  }

  private static long referentSlot(Object reference) {
    return ReferenceFields.slotOf(((SharedObject) reference).$scifs$address);
  }
}
