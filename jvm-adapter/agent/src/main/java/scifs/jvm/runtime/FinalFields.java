package scifs.jvm.runtime;

import static scifs.jvm.runtime.Heap.U;

import java.lang.ref.Reference;
import java.lang.reflect.AccessibleObject;
import java.util.function.LongConsumer;
import jdk.internal.vm.annotation.DontInline;
import jdk.internal.vm.annotation.ForceInline;

/**
 * Caches final fields in mirrors, where reading them costs what it does in plain Java. A mirror
 * gets the primitive ones when it is created, and a reference when that is first loaded.
 */
public final class FinalFields {
  private static LongConsumer broadcast;

  private FinalFields() {}

  /** Sets the function that calls {@link #refresh} in every JVM. */
  public static void setBroadcast(LongConsumer function) {
    broadcast = function;
  }

  /** Requires {@link Heap#LOCK}, so that a refresh cannot miss the mirror. */
  static void initialize(SharedObject mirror, Shape shape, long address) {
    for (Field field : shape.layout().fields) {
      if (field.isFinal && !field.isReference) {
        field.load(address, mirror);
      }
    }
  }

  /** Loads a reference that is not cached. The holder is the class of a static field. */
  @ForceInline
  public static Object load(Object holder, long slot) {
    return U.getLong(slot) == 0 ? null : loadAndCache(holder, slot);
  }

  @DontInline
  private static Object loadAndCache(Object holder, long slot) {
    Object value = References.get(holder, slot);
    U.putReference(holder, Field.at(holder, slot).localOffset, value);
    return value;
  }

  /**
   * Updates all mirrors of an object. This is slow, and happens only if the object was shared
   * before its constructor had finished, or if reflection has changed the field.
   */
  @DontInline
  public static void onChange(Object object) {
    broadcast.accept(Addresses.find(object));
    Reference.reachabilityFence(object);
  }

  /** Creates no mirror, because the caller may be initializing the object's class. */
  public static void refresh(long address) {
    synchronized (Heap.LOCK) {
      Object found = Mirrors.find(address);
      if (found instanceof AccessibleObject member) {
        Members.loadAccessibility(member, address);
      } else if (found instanceof Reference<?> reference) {
        Referents.refresh(reference);
      }
      if (found instanceof SharedObject mirror && mirror.$scifs$address > 0) {
        initialize(mirror, Shape.of(mirror.getClass()), address);
        Promotion.clearStaleReferences(mirror);
      }
    }
  }
}
