package scifs.jvm.runtime.object;

import jdk.internal.misc.Unsafe;
import jdk.internal.vm.annotation.ForceInline;
import jdk.internal.vm.annotation.Stable;
import scifs.jvm.runtime.heap.Header;
import scifs.jvm.runtime.heap.Heap;

/**
 * Reads and writes HotSpot's mark word, which holds the identity hash of an object.
 *
 * <p>Arrays and plain objects cannot be given a field, so a shared one has its address in the mark
 * word: in the hash and in the unused bits above it. Every collector preserves a mark word that has
 * a hash. As a side effect, the hash is the same in all JVMs.
 */
public final class Marks {
  /** The object is shared. This is the sign bit. */
  private static final long SHARED = 1L << 63;

  /**
   * With {@link #SHARED}: the object had a hash before it was shared, so its address is in {@code
   * Identities}. Alone: the object is being promoted to the address in the mark word.
   */
  private static final long SPECIAL = 1L << 62;

  private static final long HASH = Integer.MAX_VALUE;
  private static final long LOCK_BITS = 3;
  private static final long UNLOCKED = 1;

  /** Null until the heap is open. Loading Unsafe too early would break the JVM's start-up. */
  @Stable public static Unsafe unsafe;

  @Stable private static int hashShift;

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
    return (mark & SPECIAL) == 0;
  }

  public static boolean isPending(long mark) {
    return (mark & (SHARED | SPECIAL)) == SPECIAL;
  }

  /** Returns whether the object has no hash and is not locked, so that it cannot be listed. */
  @ForceInline
  public static boolean isBlank(long mark) {
    return (mark & LOCK_BITS) == UNLOCKED && mark >>> hashShift == 0;
  }

  /**
   * Returns whether a mark word is that of the shared array at an address. No other object can
   * start where the array would if it were of the other kind, because of their alignment.
   */
  @ForceInline
  public static boolean isOfArrayAt(long mark, long address) {
    // Other flags than those of a shared array with an address make the distance huge.
    long distance = (((mark ^ SHARED) >>> (hashShift + 1)) << 3) - address;
    return distance == Header.BYTES || distance == Header.LARGE_ARRAY_BYTES;
  }

  /** Returns the address of the first element. */
  @ForceInline
  public static long data(long mark) {
    // Drop the two flags above the address, and everything up to the hash's lowest bit below it.
    return ((mark << 2) >>> (hashShift + 3)) << 3;
  }

  /** The lowest bit keeps the hash from being zero. */
  private static long encode(long data) {
    return ((data >>> 2) | 1) << hashShift;
  }

  /** Gives a blank object a hash, and returns whether it was blank. */
  public static boolean setHash(Object object, int hash) {
    return setIfBlank(object, (long) hash << hashShift);
  }

  /** Records the address in a blank object, and returns whether it was blank. */
  public static boolean setData(Object object, long data, boolean isPending) {
    return setIfBlank(object, (isPending ? SPECIAL : SHARED) | encode(data));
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

  /** Completes or abandons the promotion of an array. */
  public static void settle(Object array, boolean isShared) {
    while (true) {
      long mark = unsafe.getLongVolatile(array, 0L);
      if ((mark & LOCK_BITS) != UNLOCKED) {
        throw Heap.fail("cannot share an array that native code has locked");
      }
      if (unsafe.compareAndSetLong(array, 0L, mark, settled(mark, isShared))) {
        return;
      }
    }
  }

  private static long settled(long mark, boolean isShared) {
    if (!isPending(mark)) {
      // The array keeps the hash that it had, so the mark word has no room for the address.
      return isShared ? mark | SHARED | SPECIAL : mark;
    }
    long belowHash = (1L << hashShift) - 1;
    return isShared ? (mark & ~SPECIAL) | SHARED : mark & belowHash;
  }

  /** Derives a valid hash from any number. */
  public static int mix(long bits) {
    int hash = (int) (((bits * 0x9e3779b97f4a7c15L) >>> 33) & HASH);
    return hash == 0 ? 1 : hash;
  }
}
