package scifs.jvm.runtime.object;

import jdk.internal.vm.annotation.ForceInline;
import scifs.jvm.rewrite.Names;
import scifs.jvm.runtime.heap.Heap;

/**
 * The values that the address field of a local {@code SharedObject} can have besides zero. Anything
 * lower than these is the negated address of a named object, less one if that is frozen.
 */
public final class States {
  /** A reference object or a finalizer depends on the lifetime of this very instance. */
  public static final long OBSERVED = -1;

  /** Other JVMs know the object by a name or a stub, which is in {@code Identities}. */
  public static final long LISTED = -2;

  /** Listed, and even the JDK's code locks it in all JVMs at once. */
  public static final long LISTED_WITH_MONITOR = -3;

  private States() {}

  public static boolean isNamed(long state) {
    return state < LISTED_WITH_MONITOR;
  }

  @ForceInline
  static boolean isFrozen(long state) {
    return (state & 1) != 0 && state < LISTED_WITH_MONITOR;
  }

  static long addressOf(long state) {
    return -state & ~1L;
  }

  /** Returns the value of the field for an object with an address. */
  public static long of(long address, Phase phase) {
    if (phase == Phase.SHARED) {
      return address;
    }
    return phase == Phase.FROZEN ? -address - 1 : -address;
  }

  /** Holds state, which this class must not have while the JVM starts. */
  private static final class Offsets {
    static final long ADDRESS = Jdk.offset(SharedObject.class, Names.ADDRESS);
  }

  /** Replaces the address field of an object, unless another thread has changed it. */
  public static boolean replace(SharedObject object, long expected, long state) {
    return Heap.U.compareAndSetLong(object, Offsets.ADDRESS, expected, state);
  }
}
