package scifs.jvm.runtime;

import jdk.internal.misc.Unsafe;
import jdk.internal.vm.annotation.ForceInline;
import jdk.internal.vm.annotation.Stable;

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
   * With {@link #SHARED}: the object had a hash before it was shared, so its address is in {@link
   * Identities}. Alone: the object is being promoted to the address in the mark word.
   */
  private static final long SPECIAL = 1L << 62;

  private static final long HASH = Integer.MAX_VALUE;
  private static final long LOCK_BITS = 3;
  private static final long UNLOCKED = 1;

  /** Null until the heap is open. Loading Unsafe too early would break the JVM's start-up. */
  @Stable private static Unsafe unsafe;

  @Stable private static int hashShift;

  private Marks() {}

  /** Finds the position of the hash. Returns false if objects have an unknown layout. */
  static boolean initialize() {
    Unsafe u = Unsafe.getUnsafe();
    long[] probe = {-1, 0, 0};
    long hash = System.identityHashCode(probe);
    long mark = u.getLong(probe, 0L);
    int shift = Long.numberOfLeadingZeros(hash) - Long.numberOfLeadingZeros(mark);
    if (shift < 3 || shift > 16 || mark >>> shift != hash || u.getInt(probe, 12L) != probe.length) {
      return false;
    }
    hashShift = shift;
    unsafe = u;
    return true;
  }

  @ForceInline
  static boolean isActive() {
    return unsafe != null;
  }

  /** Returns a negative mark word if the array is shared. */
  @ForceInline
  public static long ofArray(Object array) {
    Unsafe u = unsafe;
    return u == null || array == null ? 0 : u.getLong(array, 0L);
  }

  @ForceInline
  static boolean hasAddress(long mark) {
    return (mark & SPECIAL) == 0;
  }

  static boolean isPending(long mark) {
    return (mark & (SHARED | SPECIAL)) == SPECIAL;
  }

  /** Returns whether the object has no hash and is not locked, so that it cannot be listed. */
  @ForceInline
  static boolean isBlank(long mark) {
    return (mark & LOCK_BITS) == UNLOCKED && mark >>> hashShift == 0;
  }

  /** Returns the address of the first element. */
  @ForceInline
  static long data(long mark) {
    return mark << 2 >>> hashShift + 3 << 3;
  }

  /** The lowest bit keeps the hash from being zero. */
  private static long encode(long data) {
    return (data >>> 2 | 1) << hashShift;
  }

  /** Gives a blank object a hash, and returns whether it was blank. */
  static boolean setHash(Object object, int hash) {
    return setIfBlank(object, (long) hash << hashShift);
  }

  /** Records the address in a blank object, and returns whether it was blank. */
  static boolean setData(Object object, long data, boolean isPending) {
    return setIfBlank(object, (isPending ? SPECIAL : SHARED) | encode(data));
  }

  private static boolean setIfBlank(Object object, long bits) {
    long mark;
    do {
      mark = unsafe.getLongVolatile(object, 0L);
    } while (isBlank(mark) && !unsafe.compareAndSetLong(object, 0L, mark, mark | bits));
    return isBlank(mark);
  }

  /** Completes or abandons the promotion of an array. */
  static void settle(Object array, boolean isShared) {
    long mark;
    long next;
    do {
      mark = unsafe.getLongVolatile(array, 0L);
      if ((mark & LOCK_BITS) != UNLOCKED) {
        throw Heap.fail("cannot share an array that native code has locked");
      }
      if (isPending(mark)) {
        next = isShared ? mark ^ (SHARED | SPECIAL) : mark & (1L << hashShift) - 1;
      } else {
        next = isShared ? mark | SHARED | SPECIAL : mark;
      }
    } while (!unsafe.compareAndSetLong(array, 0L, mark, next));
  }

  /** Derives a valid hash from any number. */
  static int mix(long bits) {
    int hash = (int) (bits * 0x9e3779b97f4a7c15L >>> 33 & HASH);
    return hash == 0 ? 1 : hash;
  }
}
