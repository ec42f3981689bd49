package scifs.jvm.runtime.mirror;

import static scifs.jvm.runtime.heap.Heap.U;

import java.lang.ref.Reference;
import jdk.internal.misc.Unsafe;
import jdk.internal.vm.annotation.ForceInline;
import scifs.jvm.runtime.heap.Bits;
import scifs.jvm.runtime.heap.Header;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.heap.Pins;
import scifs.jvm.runtime.heap.Twins;
import scifs.jvm.runtime.object.Addresses;
import scifs.jvm.runtime.object.Jdk;
import scifs.jvm.runtime.object.Marks;
import scifs.jvm.runtime.object.SharedObject;
import scifs.jvm.runtime.type.Field;
import scifs.jvm.runtime.type.StaticFields;

/**
 * A field or an element of a shared object, and the accesses to it that need more than the JVM's
 * own instruction.
 *
 * <p>Only the heap has the value of a <em>resident</em> slot, which is a volatile field or belongs
 * to a paged array. Any other is <em>replicated</em>. An atomic access to such a slot changes the
 * heap and the mirror together, because the program may also access it plainly.
 */
public final class Slot {
  private static final int LOCAL_REFERENCE_BYTES = Unsafe.ARRAY_OBJECT_INDEX_SCALE;

  private final Object mirror;

  /** Null for an element. */
  private final Field field;

  private final long localOffset;

  /** The address of the object. */
  private final long object;

  public final long address;
  public final boolean isResident;

  private Slot(
      Object mirror, Field field, long localOffset, long object, long address, boolean isResident) {
    this.mirror = mirror;
    this.field = field;
    this.localOffset = localOffset;
    this.object = object;
    this.address = address;
    this.isResident = isResident;
  }

  @ForceInline
  public static Slot ofField(SharedObject mirror, Field field) {
    long object = mirror.$scifs$address;
    return new Slot(
        mirror, field, field.localOffset, object, object + field.sharedOffset, field.isVolatile);
  }

  /** The offset is the one that {@code Unsafe} uses, and the data is that of the first element. */
  @ForceInline
  public static Slot ofElement(Object array, long data, long localOffset) {
    // A reference has 8 bytes in the shared heap, even if the JVM compresses its own.
    int scale = array instanceof Object[] ? Long.BYTES / LOCAL_REFERENCE_BYTES : 1;
    boolean isPaged = Jdk.lengthOf(array) == 0;
    long object = isPaged ? Addresses.find(array) : data - Header.BYTES;
    long address = data + (localOffset - Jdk.ARRAY_BASE) * scale;
    return new Slot(array, null, localOffset, object, address, isPaged);
  }

  private Object base() {
    return StaticFields.baseOf(mirror);
  }

  private int block() {
    return field != null ? 0 : (int) ((address - object - Header.BYTES) >>> Block.SHIFT);
  }

  private long twin() {
    return U.getLongVolatile(null, Twins.of(address));
  }

  /**
   * An array of primitive values may be on lazy pages, where an instruction is not atomic across
   * nodes.
   */
  private void pin() {
    if (field == null) {
      Pins.pin(object + Header.STAMP);
      Pins.pin(address);
    }
  }

  /** Follows a plain store of this many bytes. */
  @ForceInline
  public void afterStore(long bytes) {
    if (!hasReplicas()) {
      return;
    }
    if (field != null) {
      Changes.afterStore((SharedObject) mirror);
    } else if (address % Long.BYTES + bytes <= Long.BYTES) {
      Changes.afterStore(mirror, object + Header.BYTES, address - object - Header.BYTES);
    } else {
      Changes.afterStores(mirror, address - object - Header.BYTES, bytes);
    }
  }

  /** Returns whether a mirror in this JVM or in another has the value too. */
  @ForceInline
  private boolean hasReplicas() {
    return !isResident || field == null && Marks.isReplicatedElsewhere(Marks.ofArray(mirror));
  }

  public long getVolatile(int shift) {
    pin();
    long bits;
    if (isResident) {
      bits = Bits.getVolatile(null, address, shift);
    } else {
      if (Bits.getVolatile(null, address, shift)
          != Bits.getVolatile(null, Twins.of(address), shift)) {
        synchronized (Heap.LOCK) {
          Replicas.refreshPrimitive(base(), localOffset, address, shift);
        }
      }
      bits = Bits.getVolatile(base(), localOffset, shift);
    }
    Coherence.acquire(object);
    Reference.reachabilityFence(mirror);
    return bits;
  }

  /** Changes a primitive value atomically, and returns the previous one. */
  public long update(Update update, int shift, long operand, long expected) {
    pin();
    long old;
    if (!hasReplicas()) {
      old = updateResident(object, address, update, shift, operand, expected);
    } else {
      old = updateReplicated(update, shift, operand, expected);
      Coherence.acquireAfterUpdate(object);
    }
    Reference.reachabilityFence(mirror);
    return old;
  }

  /** Updates a value that only the heap has. The caller must keep the object's mirror reachable. */
  @ForceInline
  public static long updateResident(
      long object, long address, Update update, int shift, long operand, long expected) {
    Coherence.release(object);
    long old = update.apply(null, address, shift, operand, expected);
    Coherence.acquireAfterUpdate(object);
    return old;
  }

  private long updateReplicated(Update update, int shift, long operand, long expected) {
    while (true) {
      Coherence.prepareDirectStore(object);
      synchronized (Heap.LOCK) {
        if (!Coherence.beginDirectStore(object)) {
          continue;
        }
        if (!isResident) {
          Replicas.publishPrimitive(base(), localOffset, address, shift);
        }
        long old = update.apply(null, address, shift, operand, expected);
        if (!isResident) {
          Replicas.refreshPrimitive(base(), localOffset, address, shift);
        }
        Coherence.endDirectStore(object, block());
        return old;
      }
    }
  }

  /** Loads a reference without synchronizing. */
  public Object getReference() {
    Object value = isResident ? Materializer.load(address) : resolve();
    Reference.reachabilityFence(mirror);
    return value;
  }

  /** Returns the mirror's own value of a replicated reference, after loading that if necessary. */
  private Object resolve() {
    while (true) {
      long twin = twin();
      Object value = U.getReferenceVolatile(base(), localOffset);
      if (value != null || (twin == 0 || twin == Twins.OVERWRITTEN) && twin() == twin) {
        return value;
      }
      Object loaded = twin == Twins.UNRESOLVED ? Materializer.load(address) : null;
      synchronized (Heap.LOCK) {
        long target = U.getLong(address);
        boolean isCurrent =
            target == 0 ? loaded == null : loaded != null && Mirrors.peek(target) == loaded;
        if (twin() == Twins.UNRESOLVED && isCurrent) {
          U.compareAndSetReference(base(), localOffset, null, loaded);
          U.putLongVolatile(null, Twins.of(address), target);
        }
        if (twin() != Twins.UNRESOLVED) {
          return U.getReference(base(), localOffset);
        }
      }
    }
  }

  public Object getReferenceVolatile() {
    long target = U.getLongVolatile(null, address);
    Object value;
    if (isResident) {
      value = Materializer.resolve(address, target);
    } else {
      long twin = twin();
      if (twin != target && twin != Twins.UNRESOLVED) {
        synchronized (Heap.LOCK) {
          Replicas.refreshReference(mirror, localOffset, address);
        }
      }
      value = resolve();
    }
    Coherence.acquire(object);
    Reference.reachabilityFence(mirror);
    return value;
  }

  /** Stores a reference without synchronizing. */
  public void putReference(Object value) {
    if (isResident) {
      U.putLong(address, Promotion.refer(value, mirror, field));
      afterStoring(value);
    } else {
      U.putReference(base(), localOffset, value);
      afterStoringPlainly(value);
    }
  }

  /** Follows the JVM's own store of a replicated reference. */
  public void afterStoringPlainly(Object value) {
    // This waits for an eviction that is running, and later ones leave a dirty block alone.
    afterStore(Long.BYTES);
    if (value == null && hasLostNull(base(), localOffset, address)) {
      synchronized (Heap.LOCK) {
        U.putReference(base(), localOffset, null);
        U.putLongVolatile(null, Twins.of(address), Twins.OVERWRITTEN);
        afterStore(Long.BYTES);
      }
    } else if (value != null && Pressure.isSpilling()) {
      // This slows a thread down that creates objects faster than they can be evicted.
      Promotion.refer(value, mirror, field);
    }
  }

  /**
   * Null in place of an unresolved reference does not look like a change, and a thread that is
   * resolving the reference may overwrite it.
   */
  @ForceInline
  public static boolean hasLostNull(Object base, long localOffset, long address) {
    long twin = U.getLongVolatile(null, Twins.of(address));
    return twin == Twins.UNRESOLVED
        || twin != 0 && U.getReferenceVolatile(base, localOffset) != null;
  }

  private void afterStoring(Object value) {
    Exports.onPublished(value);
    Reference.reachabilityFence(mirror);
    Reference.reachabilityFence(value);
  }

  public void putReferenceVolatile(Object value) {
    if (isResident) {
      long target = Promotion.refer(value, mirror, field);
      // An array of references is never paged, so this is a field.
      Header.prepareStore(object);
      Coherence.release(object);
      U.putLongVolatile(null, address, target);
      afterStoring(value);
    } else {
      getAndSetReference(value);
    }
  }

  public Object getAndSetReference(Object value) {
    Object old = getReferenceVolatile();
    while (true) {
      Object witness = compareAndExchangeReference(old, value);
      if (witness == old) {
        return old;
      }
      old = witness;
    }
  }

  /** Compares mirrors, because a literal or a constant may not know its address yet. */
  public Object compareAndExchangeReference(Object expected, Object value) {
    while (true) {
      long current = U.getLongVolatile(null, address);
      Object witness = getReferenceVolatile();
      if (witness != expected) {
        return witness;
      }
      long target = Promotion.refer(value, mirror, field);
      if (isResident
          ? replaceResident(current, expected, target)
          : replaceReplicated(expected, value, target)) {
        afterStoring(value);
        Reference.reachabilityFence(expected);
        return expected;
      }
    }
  }

  private boolean replaceResident(long current, Object expected, long target) {
    // The slot may have changed before the witness was loaded.
    boolean isKnown =
        current == 0
            ? expected == null
            : expected != null
                && (Addresses.find(expected) == current || Mirrors.cached(current) == expected);
    if (!isKnown) {
      return false;
    }
    Coherence.release(object);
    boolean isReplaced = U.compareAndSetLong(null, address, current, target);
    Coherence.acquireAfterUpdate(object);
    return isReplaced;
  }

  private boolean replaceReplicated(Object expected, Object value, long target) {
    Coherence.prepareDirectStore(object);
    boolean isReplaced;
    synchronized (Heap.LOCK) {
      long twin = twin();
      Object own = U.getReference(base(), localOffset);
      if (own != expected || own == null && twin == Twins.UNRESOLVED) {
        return false;
      }
      // A plain store that has not been published counts as later than whatever the heap has.
      long current = Replicas.isUnchanged(own, twin) ? twin : U.getLong(address);
      if (!Coherence.beginDirectStore(object)) {
        return false;
      }
      isReplaced = U.compareAndSetLong(null, address, current, target);
      if (isReplaced) {
        U.compareAndSetReference(base(), localOffset, own, value);
        U.putLongVolatile(null, Twins.of(address), target);
      }
      Coherence.endDirectStore(object, block());
    }
    Coherence.acquireAfterUpdate(object);
    return isReplaced;
  }

  /** Copies a reference that is unresolved without loading its object. Returns whether it was. */
  public boolean copyUnresolvedFrom(Slot source) {
    if (source.twin() != Twins.UNRESOLVED) {
      return false;
    }
    synchronized (Heap.LOCK) {
      if (source.twin() != Twins.UNRESOLVED
          || U.getReference(source.mirror, source.localOffset) != null) {
        return false;
      }
      long target = U.getLong(source.address);
      Roots.log(target);
      U.putLong(address, target);
      U.putLongVolatile(null, Twins.of(address), Twins.UNRESOLVED);
      U.putReferenceVolatile(mirror, localOffset, null);
      Changes.log(object, block());
    }
    return true;
  }
}
