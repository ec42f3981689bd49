package scifs.jvm.runtime.object;

import jdk.internal.vm.annotation.ForceInline;
import scifs.jvm.rewrite.Names;
import scifs.jvm.runtime.heap.Heap;

/**
 * The values that the address field of a local {@code SharedObject} can have besides zero. Anything
 * lower than these is the negated address of a named object, less one if that is frozen.
 */
public final class States {
  /** A reference object has been created for the object while the JVM started. */
  public static final long OBSERVED = -1;

  /** Other JVMs know the object by a name or a stub, which is in {@code Identities}. */
  public static final long LISTED = -2;

  /** Listed, and even the JDK's code locks it in all JVMs at once. */
  public static final long LISTED_WITH_MONITOR = -3;

  /** The later references to an object give it a key, which is subtracted from this. */
  private static final long OBSERVED_WITH_KEY = -4;

  public static final int KEY_BITS = 28;

  private static final int KEY_MASK = (1 << KEY_BITS) - 1;
  private static final long LOWEST = OBSERVED_WITH_KEY - KEY_MASK;

  private States() {}

  /** Returns the state of a referent. Keys need not be unique, and lose their highest bits. */
  public static long observed(int key) {
    return OBSERVED_WITH_KEY - (key & KEY_MASK);
  }

  public static boolean isObserved(long state) {
    return state == OBSERVED || hasKey(state);
  }

  public static boolean hasKey(long state) {
    return state <= OBSERVED_WITH_KEY && state >= LOWEST;
  }

  public static int keyOf(long state) {
    return (int) (OBSERVED_WITH_KEY - state);
  }

  public static boolean isNamed(long state) {
    return state < LOWEST;
  }

  @ForceInline
  static boolean isFrozen(long state) {
    return (state & 1) != 0 && state < LOWEST;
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
