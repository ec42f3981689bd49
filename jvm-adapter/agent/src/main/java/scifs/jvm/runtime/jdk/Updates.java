package scifs.jvm.runtime.jdk;

import static scifs.jvm.runtime.heap.Heap.U;

import java.lang.ref.Reference;
import java.lang.reflect.AccessibleObject;
import scifs.jvm.patch.OnEntry;
import scifs.jvm.patch.OnReturn;
import scifs.jvm.runtime.barrier.FinalFields;
import scifs.jvm.runtime.heap.Header;
import scifs.jvm.runtime.heap.Lane;
import scifs.jvm.runtime.mirror.Caches;
import scifs.jvm.runtime.mirror.Mirrors;
import scifs.jvm.runtime.object.Addresses;
import scifs.jvm.runtime.object.Jdk;
import scifs.jvm.runtime.object.SharedObject;
import scifs.jvm.runtime.symbol.Members;
import scifs.jvm.runtime.type.Shape;

/**
 * Propagates the rare changes to values that mirrors read without a barrier: final fields, the
 * referent of a reference object, and the accessibility of a member.
 */
public final class Updates {
  private Updates() {}

  @OnReturn("java/lang/reflect/AccessibleObject.setAccessible0")
  public static boolean afterSettingAccessibility(boolean isAccessible, AccessibleObject member) {
    long address = Addresses.find(member);
    if (address > 0 && isAccessible != Members.isAccessibleAt(address)) {
      Members.storeAccessibility(member, address);
      FinalFields.onChange(member);
    }
    return isAccessible;
  }

  /** Clears a shared reference in all JVMs. */
  @OnEntry({"java/lang/ref/Reference.clear(", "java/lang/ref/Reference.enqueue("})
  public static void beforeClearing(Object reference) {
    if (!Addresses.isShared(reference)) {
      return;
    }
    long previous = U.getAndSetLong(null, referentSlot(reference), 0);
    if (previous != 0) {
      FinalFields.onChange(reference);
    }
  }

  /**
   * Updates this JVM's mirror of an address. It creates no mirror, because the caller may be
   * initializing the object's class.
   */
  public static void refresh(long address) {
    Lane.runExclusively(() -> reload(address));
  }

  private static void reload(long address) {
    Object found = Mirrors.find(Lane.current(), address);
    if (found instanceof AccessibleObject member) {
      Members.loadAccessibility(member, address);
    } else if (found instanceof Reference && U.getLong(referentSlot(found)) == 0) {
      Jdk.set(found, Reference.class, "referent", null);
    }
    if (found instanceof SharedObject mirror && mirror.$scifs$address > 0) {
      Caches.loadFinalPrimitives(mirror, Shape.of(mirror.getClass()), address);
      Caches.clearReferences(mirror);
    }
  }

  /** The referent is the first shared field. */
  private static long referentSlot(Object reference) {
    return ((SharedObject) reference).$scifs$address + Header.BYTES;
  }
}
