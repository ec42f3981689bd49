package scifs.jvm.runtime.heap;

import static scifs.jvm.runtime.heap.Heap.U;

import jdk.internal.vm.annotation.ForceInline;

/**
 * The word in an object's header that says what a thread must see once it has synchronized on the
 * object. It has one of four forms:
 *
 * <ul>
 *   <li>A position in the log of changes, which is not negative: everything before that.
 *   <li>A <em>promise</em>: everything that a rank will have published in a certain epoch.
 *   <li>A <em>handle</em>: the object has no state in the heap yet, and a rank must be asked for
 *       it.
 *   <li>A <em>voucher</em>: the object only stands for an array, for which a rank must be asked.
 * </ul>
 *
 * <p>A thread that wants to replace a promise can <em>reserve</em> it. That only keeps others from
 * overtaking the thread, and does not change what the stamp stands for.
 */
public final class Stamps {
  private static final int RANK_SHIFT = 48;
  private static final int RANK_MASK = 0x3fff;
  private static final long RESERVED = 1L << 62;
  private static final long EPOCH_MASK = (1L << RANK_SHIFT) - 1;
  private static final long VOUCHER_EPOCH = EPOCH_MASK - 1;

  private Stamps() {}

  @ForceInline
  public static long at(long object) {
    return U.getLongVolatile(null, object + Header.STAMP) & ~RESERVED;
  }

  public static long reserved(long stamp) {
    return stamp | RESERVED;
  }

  public static boolean isReserved(long object, long stamp) {
    return U.getLongVolatile(null, object + Header.STAMP) == reserved(stamp);
  }

  public static void set(long object, long stamp) {
    U.putLongRelease(null, object + Header.STAMP, stamp);
  }

  /** Fails if the stamp is reserved, unless the expected one is too. */
  public static boolean replace(long object, long expected, long stamp) {
    return U.compareAndSetLong(null, object + Header.STAMP, expected, stamp);
  }

  @ForceInline
  public static long promise(int rank, long epoch) {
    return Long.MIN_VALUE | (long) rank << RANK_SHIFT | epoch;
  }

  /** No epoch is as late as that of a handle. */
  public static long handle(int rank) {
    return promise(rank, EPOCH_MASK);
  }

  public static boolean isHandle(long stamp) {
    return stamp < 0 && epochOf(stamp) == EPOCH_MASK;
  }

  public static long voucher(int rank) {
    return promise(rank, VOUCHER_EPOCH);
  }

  public static boolean isVoucher(long stamp) {
    return stamp < 0 && epochOf(stamp) == VOUCHER_EPOCH;
  }

  @ForceInline
  public static int rankOf(long stamp) {
    return (int) (stamp >>> RANK_SHIFT) & RANK_MASK;
  }

  @ForceInline
  public static long epochOf(long stamp) {
    return stamp & EPOCH_MASK;
  }
}
