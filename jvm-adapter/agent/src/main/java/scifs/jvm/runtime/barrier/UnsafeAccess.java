package scifs.jvm.runtime.barrier;

import static scifs.jvm.runtime.heap.Heap.U;

import jdk.internal.misc.Unsafe;
import jdk.internal.vm.annotation.DontInline;
import jdk.internal.vm.annotation.ForceInline;
import scifs.jvm.runtime.heap.Bits;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.mirror.Coherence;
import scifs.jvm.runtime.mirror.Slot;
import scifs.jvm.runtime.mirror.Update;
import scifs.jvm.runtime.monitor.Epochs;
import scifs.jvm.runtime.object.Jdk;
import scifs.jvm.runtime.object.Marks;
import scifs.jvm.runtime.object.SharedObject;
import scifs.jvm.runtime.type.Field;
import scifs.jvm.runtime.type.Shape;

/**
 * Gives the accesses of {@code Unsafe} the barriers that bytecode has. Reflection, method handles,
 * var handles, atomics and buffers all end up here. A primitive value is given as its bits and the
 * binary logarithm of its size.
 *
 * <p>The generated class {@code SharedUnsafe} first tries the JVM's own access, with the tests at
 * the start of this class. The other methods work for any base.
 */
public final class UnsafeAccess {
  private UnsafeAccess() {}

  /** Returns false if a plain access is certainly local. */
  @ForceInline
  public static boolean mayBeShared(Object base) {
    if (base instanceof SharedObject object) {
      return object.$scifs$address > 0;
    }
    return base instanceof Class || Marks.ofArray(base) < 0;
  }

  /** Returns false if the JVM's own memory has the primitive value for a plain load. */
  @ForceInline
  public static boolean mayBeResident(Object base) {
    if (base instanceof SharedObject object) {
      return object.$scifs$address > 0;
    }
    return base instanceof Class || Elements.isPaged(base);
  }

  /**
   * Like {@link #mayBeShared} for an ordered access, with which a program can also synchronize on
   * raw memory.
   */
  @ForceInline
  public static boolean maySynchronize(Object base, long offset) {
    return base == null ? isRawMemory(offset) : mayBeShared(base);
  }

  @ForceInline
  private static boolean isRawMemory(long address) {
    return Marks.isActive() && Heap.contains(address);
  }

  /** Returns whether a reference that the JVM has just loaded may be the wrong one. */
  @ForceInline
  public static boolean mayBeStale(Object value, Object base) {
    if (value == null && Marks.isActive()) {
      // The JIT must not use an earlier test, from before the object was shared.
      U.loadFence();
    }
    return mayBeShared(base);
  }

  /** Returns true if an ordered store is local, in which case {@code Epochs.close} must follow. */
  @ForceInline
  public static boolean beginOrderedStore(Object base, long offset) {
    return !maySynchronize(base, offset) && Epochs.open(base);
  }

  /** The same for a plain store. That needs the same care if it may be to a volatile field. */
  @ForceInline
  public static boolean beginStore(Object base) {
    return !mayBeShared(base) && (!(base instanceof SharedObject) || Epochs.open(base));
  }

  @ForceInline
  public static void endReferenceStore(Object base, long offset, Object value) {
    if (base instanceof SharedObject) {
      Epochs.close();
    } else if (Marks.ofArray(base) < 0) {
      putReference(U, base, offset, value);
    }
  }

  @ForceInline
  public static void endStore(Object base, long offset, long bytes) {
    if (base instanceof SharedObject) {
      Epochs.close();
    } else if (Marks.ofArray(base) < 0) {
      afterStore(base, offset, bytes);
    }
  }

  /** Returns null if the JVM's own value is the only one. */
  @ForceInline
  private static Slot slotOf(Object base, long offset) {
    Object mirror = base;
    if (base instanceof Class<?> owner) {
      Shape shape = Marks.isActive() ? Shape.find(owner) : null;
      mirror = shape == null ? null : shape.statics;
    }
    if (mirror instanceof SharedObject object) {
      Field field = object.$scifs$address > 0 ? Shape.layoutOf(object).fieldAtLocal(offset) : null;
      return field == null ? null : Slot.ofField(object, field);
    }
    return Marks.ofArray(mirror) < 0 ? elementAt(mirror, offset) : null;
  }

  @ForceInline
  private static Slot elementAt(Object array, long offset) {
    return Slot.ofElement(array, Elements.data(array, Marks.ofArray(array)), offset);
  }

  /** Returns the address of a value that only the heap has, or else zero. */
  @ForceInline
  public static long locate(Object base, long offset) {
    // Buffers come here for each element, so the JIT must be able to do without the slot.
    if (Jdk.isArray(base)) {
      return Elements.isPaged(base) ? elementAt(base, offset).address : 0;
    }
    Slot slot = slotOf(base, offset);
    return slot != null && slot.isResident ? slot.address : 0;
  }

  /** Follows a plain store of primitive values. */
  @DontInline
  public static void afterStore(Object base, long offset, long bytes) {
    if (Jdk.isArray(base) && Marks.ofArray(base) < 0) {
      elementAt(base, offset).afterStore(bytes);
      return;
    }
    Slot slot = slotOf(base, offset);
    if (slot != null) {
      slot.afterStore(bytes);
    }
  }

  /** Returns the base for a plain access to primitive values. */
  @ForceInline
  public static Object base(Object base, long offset) {
    return locate(base, offset) == 0 ? base : null;
  }

  /** Returns the offset that goes with {@link #base}. */
  @ForceInline
  public static long offset(Object base, long offset) {
    long address = locate(base, offset);
    return address == 0 ? offset : address;
  }

  public static long getVolatile(Object base, long offset, int shift) {
    Slot slot = slotOf(base, offset);
    if (slot != null) {
      return slot.getVolatile(shift);
    }
    long bits = Bits.getVolatile(base, offset, shift);
    if (base == null) {
      Coherence.acquire(Coherence.rawMemory());
    }
    return bits;
  }

  /** Returns the previous value. */
  @ForceInline
  public static long update(
      Object base, long offset, long expected, long operand, int shift, Update update) {
    // Locks, counters and random generators take this path, which allocates no slot.
    if (base instanceof SharedObject mirror && mirror.$scifs$address > 0) {
      Field field = Shape.layoutOf(mirror).fieldAtLocal(offset);
      if (field != null && field.isVolatile) {
        return Volatiles.update(mirror, field.sharedOffset, update, shift, operand, expected);
      }
    }
    return updateOther(base, offset, expected, operand, shift, update);
  }

  @DontInline
  private static long updateOther(
      Object base, long offset, long expected, long operand, int shift, Update update) {
    Slot slot = slotOf(base, offset);
    if (slot != null) {
      return slot.update(update, shift, operand, expected);
    } else if (base != null) {
      Epochs.poll();
      return update.apply(base, offset, shift, operand, expected);
    }
    Coherence.release(Coherence.rawMemory());
    long old = update.apply(null, offset, shift, operand, expected);
    Coherence.acquireAfterUpdate(Coherence.rawMemory());
    return old;
  }

  @ForceInline
  public static boolean compareAndSet(
      Object base, long offset, long expected, long value, int shift) {
    long old = update(base, offset, expected, value, shift, Update.COMPARE_AND_EXCHANGE);
    return old == Bits.truncate(expected, shift);
  }

  // Before the heap is open, only the static fields of the JDK get here.

  public static Object getReference(Unsafe unsafe, Object base, long offset) {
    Slot slot = slotOf(base, offset);
    return slot != null ? slot.getReference() : unsafe.getReference(base, offset);
  }

  public static Object getReferenceVolatile(Unsafe unsafe, Object base, long offset) {
    Slot slot = slotOf(base, offset);
    return slot != null ? slot.getReferenceVolatile() : unsafe.getReferenceVolatile(base, offset);
  }

  public static void putReference(Unsafe unsafe, Object base, long offset, Object value) {
    Slot slot = slotOf(base, offset);
    if (slot != null) {
      slot.putReference(value);
    } else {
      unsafe.putReference(base, offset, value);
    }
  }

  public static void putReferenceVolatile(Unsafe unsafe, Object base, long offset, Object value) {
    Slot slot = slotOf(base, offset);
    if (slot != null) {
      slot.putReferenceVolatile(value);
    } else {
      Epochs.poll();
      unsafe.putReferenceVolatile(base, offset, value);
    }
  }

  public static Object getAndSetReference(Unsafe unsafe, Object base, long offset, Object value) {
    Slot slot = slotOf(base, offset);
    if (slot != null) {
      return slot.getAndSetReference(value);
    }
    Epochs.poll();
    return unsafe.getAndSetReference(base, offset, value);
  }

  public static Object compareAndExchangeReference(
      Unsafe unsafe, Object base, long offset, Object expected, Object value) {
    Slot slot = slotOf(base, offset);
    if (slot != null) {
      return slot.compareAndExchangeReference(expected, value);
    }
    Epochs.poll();
    return unsafe.compareAndExchangeReference(base, offset, expected, value);
  }

  public static boolean compareAndSetReference(
      Unsafe unsafe, Object base, long offset, Object expected, Object value) {
    return compareAndExchangeReference(unsafe, base, offset, expected, value) == expected;
  }
}
