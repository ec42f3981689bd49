package scifs.jvm.runtime.object;

import jdk.internal.misc.Unsafe;
import jdk.internal.vm.annotation.ForceInline;
import jdk.internal.vm.annotation.Stable;
import scifs.jvm.runtime.heap.Header;
import scifs.jvm.runtime.heap.Heap;

/**
 * Reads and writes HotSpot's mark word, which holds the identity hash of an object.
 *
 * <p>An array cannot be given a field, so it has its address in the mark word: in the hash and in
 * the unused bits above it. Every collector preserves a mark word that has a hash. As a side
 * effect, the hash is the same in all JVMs.
 */
public final class Marks {
  // The phase of an array that has an address. The first is the sign bit.
  private static final long SHARED = 1L << 63;
  private static final long FROZEN = 1L << 62;
  private static final long NAMED = 1L << 61;

  /** The address is in the mark word. Otherwise it is in {@code Identities}, if there is one. */
  public static final long HAS_ADDRESS = 1L << 60;

  /** The array is paged here, but another JVM has its elements and must be told about stores. */
  private static final long REPLICATED_ELSEWHERE = 1L << 59;

  private static final int FLAG_BITS = 5;

  /** Is added to the address of the elements of a large array, which is aligned. */
  private static final long LARGE = 8;

  private static final long HASH = Integer.MAX_VALUE;
  private static final long LOCK_BITS = 3;
  private static final long UNLOCKED = 1;

  /** Null until the heap is open. Loading Unsafe too early would break the JVM's start-up. */
  @Stable public static Unsafe unsafe;

  @Stable private static int hashShift;

  /**
   * Is negative, and changes whenever an array of primitive values has become shared. A loop that
   * has found an array local compares this instead of the mark word, which the JIT cannot hoist.
   */
  public static long generation = -2;

  private Marks() {}

  /**
   * Finds the position of the hash, and so activates the barriers. Returns false if objects have an
   * unknown layout.
   */
  public static boolean initialize() {
    Unsafe u = Unsafe.getUnsafe();
    long[] probe = {-1, 0, 0};
    long hash = System.identityHashCode(probe);
    long mark = u.getLong(probe, 0L);
    int shift = Long.numberOfLeadingZeros(hash) - Long.numberOfLeadingZeros(mark);
    boolean hasFoundHash = shift >= 3 && shift <= 16 && mark >>> shift == hash;
    // The length is elsewhere with compact headers, or without compressed class pointers.
    boolean hasFoundLength = u.getInt(probe, 12L) == probe.length;
    if (!hasFoundHash || !hasFoundLength) {
      return false;
    }
    hashShift = shift;
    unsafe = u;
    return true;
  }

  @ForceInline
  public static boolean isActive() {
    return unsafe != null;
  }

  /** Returns a negative mark word if the array is shared. */
  @ForceInline
  public static long ofArray(Object array) {
    Unsafe u = unsafe;
    return u == null || array == null ? 0 : u.getLong(array, 0L);
  }

  @ForceInline
  public static boolean hasAddress(long mark) {
    return (mark & HAS_ADDRESS) != 0;
  }

  @ForceInline
  static boolean isLocal(long mark) {
    return (mark & (SHARED | FROZEN)) == 0;
  }

  @ForceInline
  public static boolean isReplicatedElsewhere(long mark) {
    return (mark & REPLICATED_ELSEWHERE) != 0;
  }

  /** The array must be a new mirror, which no other thread has yet. */
  public static void setReplicatedElsewhere(Object array) {
    unsafe.getAndBitwiseOrLong(array, 0L, REPLICATED_ELSEWHERE);
  }

  static Phase phaseOf(long mark) {
    if ((mark & FROZEN) != 0) {
      return Phase.FROZEN;
    }
    return (mark & NAMED) != 0 ? Phase.NAMED : Phase.SHARED;
  }

  /** Returns false if a thread may hold the JVM's monitor of an object, or may wait on it. */
  public static boolean isUnlocked(Object object) {
    return (unsafe.getLongVolatile(object, 0L) & LOCK_BITS) == UNLOCKED;
  }

  /** Returns whether the object has no hash and is not locked, so that it cannot be listed. */
  @ForceInline
  public static boolean isBlank(long mark) {
    return (mark & LOCK_BITS) == UNLOCKED && mark >>> hashShift == 0;
  }

  /** Returns the address of the first element. */
  @ForceInline
  public static long data(long mark) {
    // Drop the flags above the address, and everything up to the hash's two lowest bits below it.
    return ((mark << FLAG_BITS) >>> (FLAG_BITS + hashShift + 2)) << 4;
  }

  /** Returns the bits that {@link #data} uses, for native code that does the same. */
  public static long dataBits() {
    return (-1L >>> FLAG_BITS) & (-1L << (hashShift + 2));
  }

  static long address(long mark) {
    boolean isLarge = ((mark >>> hashShift << 2) & LARGE) != 0;
    return data(mark) - (isLarge ? Header.LARGE_ARRAY_BYTES : Header.BYTES);
  }

  /** Gives a blank object a hash, and returns whether it was blank. */
  public static boolean setHash(Object object, int hash) {
    return setIfBlank(object, (long) hash << hashShift);
  }

  /** Records the address in a blank array, and returns whether it was blank. */
  public static boolean setAddress(Object array, long address, int dataOffset, Phase phase) {
    long data = address + dataOffset + (dataOffset == Header.BYTES ? 0 : LARGE);
    // The lowest bit keeps the hash from being zero.
    return setIfBlank(array, flagOf(phase) | HAS_ADDRESS | ((data >>> 2) | 1) << hashShift);
  }

  private static long flagOf(Phase phase) {
    if (phase == Phase.SHARED) {
      return SHARED;
    }
    return phase == Phase.FROZEN ? FROZEN : NAMED;
  }

  private static boolean setIfBlank(Object object, long bits) {
    while (true) {
      long mark = unsafe.getLongVolatile(object, 0L);
      if (!isBlank(mark)) {
        return false;
      }
      if (unsafe.compareAndSetLong(object, 0L, mark, mark | bits)) {
        return true;
      }
    }
  }

  /** The array must have an address or a hash, or the JVM's collector would drop the flag. */
  public static void setPhase(Object array, Phase phase) {
    while (true) {
      long mark = unsafe.getLongVolatile(array, 0L);
      if ((mark & LOCK_BITS) != UNLOCKED) {
        throw Heap.fail("cannot share an array that native code has locked");
      }
      long changed = (mark & ~(SHARED | FROZEN | NAMED)) | flagOf(phase);
      if (unsafe.compareAndSetLong(array, 0L, mark, changed)) {
        return;
      }
    }
  }

  /** Derives a valid hash from any number. */
  public static int mix(long bits) {
    int hash = (int) (((bits * 0x9e3779b97f4a7c15L) >>> 33) & HASH);
    return hash == 0 ? 1 : hash;
  }
}
