package scifs.jvm.runtime;

import static scifs.jvm.runtime.Heap.U;

import java.lang.ref.Reference;
import jdk.internal.vm.annotation.DontInline;
import jdk.internal.vm.annotation.ForceInline;

/**
 * Accesses a reference in the shared heap. The <em>holder</em> is the mirror that contains the
 * slot, or the class of a static field. It stays reachable until the access is complete.
 */
public final class References {
  private References() {}

  @ForceInline
  static Object load(long slot) {
    return resolve(slot, U.getLong(slot));
  }

  @ForceInline
  private static Object resolve(long slot, long address) {
    if (address == 0) {
      return null;
    }
    Object mirror = Mirrors.cached(address);
    // If the slot has changed, the object may have been freed and its address reused meanwhile.
    return mirror != null && U.getLong(slot) == address ? mirror : Materializer.load(slot);
  }

  @ForceInline
  public static Object get(Object holder, long slot) {
    Object value = load(slot);
    Reference.reachabilityFence(holder);
    return value;
  }

  /** Returns whether a slot refers to the object that a mirror has cached for it. */
  @ForceInline
  public static boolean isCurrent(Object cached, long slot) {
    long address = U.getLong(slot);
    return address == 0
        ? cached == null
        : cached instanceof SharedObject s && s.$scifs$address == address;
  }

  @ForceInline
  public static boolean isCurrentArray(Object cached, long slot) {
    long address = U.getLong(slot);
    if (cached == null) {
      return address == 0;
    }
    long mark = Marks.ofArray(cached);
    return mark < 0 && Marks.hasAddress(mark) && Addresses.fromData(Marks.data(mark)) == address;
  }

  /** Loads a reference that is not cached. The call keeps the callers' compiled code small. */
  @DontInline
  public static Object reload(Object holder, long slot) {
    return get(holder, slot);
  }

  @ForceInline
  public static Object getVolatile(Object holder, long slot) {
    Object value = resolve(slot, U.getLongVolatile(null, slot));
    Reference.reachabilityFence(holder);
    return value;
  }

  @ForceInline
  private static void keepAlive(Object holder, Object value) {
    Reference.reachabilityFence(holder);
    Reference.reachabilityFence(value);
  }

  @ForceInline
  public static void put(Object holder, long slot, Object value) {
    U.putLong(slot, Addresses.share(value, holder, slot));
    keepAlive(holder, value);
  }

  @ForceInline
  public static void putVolatile(Object holder, long slot, Object value) {
    U.putLongVolatile(null, slot, Addresses.share(value, holder, slot));
    keepAlive(holder, value);
  }

  public static boolean compareAndSet(Object holder, long slot, Object expected, Object value) {
    return compareAndExchange(holder, slot, expected, value) == expected;
  }

  /** Compares mirrors, because a literal or a constant may not know its address yet. */
  public static Object compareAndExchange(Object holder, long slot, Object expected, Object value) {
    long next = Addresses.share(value, holder, slot);
    long current = expected == null ? 0 : Addresses.find(expected);
    boolean isKnown = current > 0 || expected == null;
    while (!isKnown || !U.compareAndSetLong(null, slot, current, next)) {
      current = U.getLongVolatile(null, slot);
      Object witness = resolve(slot, current);
      if (witness != expected) {
        return witness;
      }
      isKnown = current == 0 ? expected == null : Mirrors.cached(current) == expected;
    }
    keepAlive(holder, value);
    return expected;
  }

  public static Object getAndSet(Object holder, long slot, Object value) {
    Object old = getVolatile(holder, slot);
    for (Object witness; (witness = compareAndExchange(holder, slot, old, value)) != old; ) {
      old = witness;
    }
    return old;
  }
}
