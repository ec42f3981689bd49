package scifs.jvm.runtime.barrier;

import static scifs.jvm.runtime.heap.Heap.U;

import java.lang.ref.Reference;
import java.util.function.LongConsumer;
import jdk.internal.vm.annotation.DontInline;
import scifs.jvm.runtime.CalledByC1;
import scifs.jvm.runtime.object.Addresses;

/**
 * Caches final fields in mirrors, where reading them costs what it does in plain Java. A mirror
 * gets the primitive ones when it is created, and a reference when that is first loaded.
 */
public final class FinalFields {
  private static LongConsumer broadcast;

  private FinalFields() {}

  /** Sets the function that makes every JVM refresh its mirror of an address. */
  public static void setBroadcast(LongConsumer function) {
    broadcast = function;
  }

  /** Loads a reference that is not cached. The holder is the class of a static field. */
  @CalledByC1
  public static Object load(Object holder, long slot) {
    return U.getLong(slot) == 0 ? null : References.reload(holder, slot);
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
}
