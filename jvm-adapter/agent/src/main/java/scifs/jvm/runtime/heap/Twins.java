package scifs.jvm.runtime.heap;

import static scifs.jvm.runtime.heap.Heap.U;

import jdk.internal.vm.annotation.ForceInline;
import scifs.jvm.runtime.Native;

/**
 * Private memory with the layout of the shared heap. For each field and element of a mirror, it has
 * the <em>twin</em>: the value on which the mirror and the heap last agreed. Whichever of the two
 * differs from the twin has been changed.
 *
 * <p>This class can only be initialized once the heap is open.
 */
public final class Twins {
  /** The twin of a reference that has not been loaded. The Java object has null in its place. */
  public static final long UNRESOLVED = 1;

  /** The twin of a reference that has been overwritten, whatever the heap has. */
  public static final long OVERWRITTEN = 2;

  private static final long DISTANCE = Native.reserve(Heap.bytes()) - Heap.lowestAddress();

  /** For each page, the number of mirrors with twins in it. */
  private static final long USERS =
      Native.reserve(((Heap.bytes() >>> Heap.PAGE_SHIFT) + 1) * Integer.BYTES);

  /** The size of the pages that have users. */
  private static long usedBytes;

  private Twins() {}

  /** Returns the memory that the twins take up. May be called without the heap's lock. */
  @ForceInline
  public static long usedBytes() {
    return usedBytes;
  }

  /** Returns the address of the twin of a slot. */
  @ForceInline
  public static long of(long slot) {
    return slot + DISTANCE;
  }

  /** Returns the address of a word for statistics about an object, whose header needs no twin. */
  public static long noteOf(long object) {
    return of(object + Header.STAMP);
  }

  private static long usersOf(long page) {
    return USERS + ((page - Heap.lowestAddress()) >>> Heap.PAGE_SHIFT) * Integer.BYTES;
  }

  /** Starts to use the twins of an object. Requires the heap's lock. */
  public static void retain(long address, long bytes) {
    for (long page = address & -Heap.PAGE_BYTES; page < address + bytes; page += Heap.PAGE_BYTES) {
      int users = U.getInt(usersOf(page));
      U.putInt(usersOf(page), users + 1);
      if (users == 0) {
        usedBytes += Heap.PAGE_BYTES;
      }
    }
  }

  /** Reverses {@link #retain}, and frees the pages that no other mirror uses. */
  public static void release(long address, long bytes) {
    // Adjacent pages are freed with one system call.
    long unusedStart = 0;
    long unusedBytes = 0;
    for (long page = address & -Heap.PAGE_BYTES; page < address + bytes; page += Heap.PAGE_BYTES) {
      int users = U.getInt(usersOf(page)) - 1;
      U.putInt(usersOf(page), users);
      if (users == 0) {
        unusedStart = unusedBytes == 0 ? page : unusedStart;
        unusedBytes += Heap.PAGE_BYTES;
      } else {
        discard(unusedStart, unusedBytes);
        unusedBytes = 0;
      }
    }
    discard(unusedStart, unusedBytes);
  }

  private static void discard(long start, long bytes) {
    if (bytes > 0) {
      Native.discard(of(start), bytes);
      usedBytes -= bytes;
    }
  }
}
