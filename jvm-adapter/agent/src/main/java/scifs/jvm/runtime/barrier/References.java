package scifs.jvm.runtime.barrier;

import static scifs.jvm.runtime.heap.Heap.U;

import java.lang.ref.Reference;
import jdk.internal.vm.annotation.DontInline;
import jdk.internal.vm.annotation.ForceInline;
import scifs.jvm.runtime.CalledByC1;
import scifs.jvm.runtime.mirror.Exports;
import scifs.jvm.runtime.mirror.Materializer;
import scifs.jvm.runtime.mirror.Mirrors;
import scifs.jvm.runtime.mirror.Promotion;
import scifs.jvm.runtime.object.Addresses;
import scifs.jvm.runtime.object.Marks;
import scifs.jvm.runtime.object.SharedObject;
import scifs.jvm.runtime.type.Shape;

/**
 * Accesses a reference in the shared heap. The <em>holder</em> is the mirror that contains the
 * slot, or the class of a static field. It stays reachable until the access is complete.
 */
public final class References {
  private References() {}

  @CalledByC1
  public static Object get(Object holder, long slot) {
    Object value = Materializer.load(slot);
    Reference.reachabilityFence(holder);
    return value;
  }

  /** Returns whether a slot refers to the object that a mirror has cached for it. */
  @CalledByC1
  public static boolean isCurrent(Object cached, long slot) {
    long address = U.getLong(slot);
    if (address == 0) {
      return cached == null;
    }
    return cached instanceof SharedObject s && s.$scifs$address == address;
  }

  @CalledByC1
  public static boolean isCurrentArray(Object cached, long slot) {
    long address = U.getLong(slot);
    return cached == null ? address == 0 : Marks.isOfArrayAt(U.getLong(cached, 0L), address);
  }

  /** Loads a field whose cache is stale. The call keeps the callers' compiled code small. */
  @DontInline
  public static Object reload(Object holder, long slot) {
    Object value = get(holder, slot);
    long cache = Shape.fieldAt(holder, slot).localOffset;
    // A symbol is never current, and writing it again would slow down other readers.
    if (U.getReference(holder, cache) != value) {
      U.putReference(holder, cache, value);
    }
    return value;
  }

  @DontInline
  public static Object getVolatile(Object holder, long slot) {
    Object value = Materializer.resolve(slot, U.getLongVolatile(null, slot));
    Reference.reachabilityFence(holder);
    return value;
  }

  /** Follows every store. */
  @ForceInline
  private static void keepAlive(Object holder, Object value) {
    Exports.onPublished(value);
    Reference.reachabilityFence(holder);
    Reference.reachabilityFence(value);
  }

  @DontInline
  public static void put(Object holder, long slot, Object value) {
    U.putLong(slot, Promotion.share(value, holder, slot));
    keepAlive(holder, value);
  }

  @DontInline
  public static void putVolatile(Object holder, long slot, Object value) {
    U.putLongVolatile(null, slot, Promotion.share(value, holder, slot));
    keepAlive(holder, value);
  }

  public static boolean compareAndSet(Object holder, long slot, Object expected, Object value) {
    return compareAndExchange(holder, slot, expected, value) == expected;
  }

  /** Compares mirrors, because a literal or a constant may not know its address yet. */
  public static Object compareAndExchange(Object holder, long slot, Object expected, Object value) {
    long next = Promotion.share(value, holder, slot);
    long current = expected == null ? 0 : Addresses.find(expected);
    boolean isKnown = current > 0 || expected == null;
    while (!isKnown || !U.compareAndSetLong(null, slot, current, next)) {
      current = U.getLongVolatile(null, slot);
      Object witness = Materializer.resolve(slot, current);
      if (witness != expected) {
        return witness;
      }
      // The slot may have changed again before the witness was loaded.
      isKnown = current == 0 ? expected == null : Mirrors.cached(current) == expected;
    }
    keepAlive(holder, value);
    return expected;
  }

  public static Object getAndSet(Object holder, long slot, Object value) {
    Object old = getVolatile(holder, slot);
    while (true) {
      Object witness = compareAndExchange(holder, slot, old, value);
      if (witness == old) {
        return old;
      }
      old = witness;
    }
  }
}
