package scifs.jvm.runtime.barrier;

import static scifs.jvm.runtime.heap.Heap.U;

import java.lang.ref.Reference;
import jdk.internal.vm.annotation.DontInline;
import jdk.internal.vm.annotation.ForceInline;
import scifs.jvm.runtime.CalledByC1;
import scifs.jvm.runtime.heap.Bits;
import scifs.jvm.runtime.heap.Header;
import scifs.jvm.runtime.mirror.Coherence;
import scifs.jvm.runtime.mirror.Materializer;
import scifs.jvm.runtime.mirror.Slot;
import scifs.jvm.runtime.mirror.Update;
import scifs.jvm.runtime.object.SharedObject;

/**
 * Accesses the volatile fields of shared objects, which only the heap has. The offset is that in
 * the heap, and a primitive value is given as its bits and the binary logarithm of its size.
 */
public final class Volatiles {
  private Volatiles() {}

  @CalledByC1
  public static long get(SharedObject mirror, int offset, int shift) {
    long bits = Bits.getVolatile(null, mirror.$scifs$address + offset, shift);
    Coherence.acquire(mirror.$scifs$address);
    Reference.reachabilityFence(mirror);
    return bits;
  }

  @DontInline
  public static void put(SharedObject mirror, int offset, int shift, long bits) {
    Header.prepareStore(mirror.$scifs$address);
    Coherence.release(mirror.$scifs$address);
    U.storeFence();
    Bits.put(null, mirror.$scifs$address + offset, shift, bits);
    U.fullFence();
    Reference.reachabilityFence(mirror);
  }

  /** Changes a value atomically, and returns the previous one. */
  @ForceInline
  static long update(
      SharedObject mirror, int offset, Update update, int shift, long operand, long expected) {
    long object = mirror.$scifs$address;
    Header.prepareStore(object);
    long old = Slot.updateResident(object, object + offset, update, shift, operand, expected);
    Reference.reachabilityFence(mirror);
    return old;
  }

  @DontInline
  public static Object getReference(SharedObject mirror, int offset) {
    long slot = mirror.$scifs$address + offset;
    Object value = Materializer.resolve(slot, U.getLongVolatile(null, slot));
    Coherence.acquire(mirror.$scifs$address);
    Reference.reachabilityFence(mirror);
    return value;
  }

  @DontInline
  public static void putReference(SharedObject mirror, int offset, Object value) {
    References.slotAt(mirror, offset).putReferenceVolatile(value);
  }
}
