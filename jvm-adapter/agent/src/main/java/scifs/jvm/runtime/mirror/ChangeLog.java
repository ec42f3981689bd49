package scifs.jvm.runtime.mirror;

import static scifs.jvm.runtime.heap.Heap.U;

import jdk.internal.vm.annotation.Stable;
import scifs.jvm.runtime.Native;
import scifs.jvm.runtime.heap.Bits;
import scifs.jvm.runtime.heap.Header;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.heap.Longs;
import scifs.jvm.runtime.heap.PageSet;
import scifs.jvm.runtime.monitor.SharedMonitors;
import scifs.jvm.runtime.type.Allocator;

/**
 * The ring in which all JVMs of a heap name the blocks that they have changed. Each JVM reads it at
 * its own pace. Writing requires the heap's lock and then {@link #lock}.
 *
 * <p>The first page has a second, small ring with the newest entries, so that a JVM which keeps up
 * needs only that page. Entries reach the large ring only when the small one wraps around, so most
 * writers need no other page either.
 */
final class ChangeLog {
  private static final String NAME = "java changes";
  private static final int NEWEST_ENTRIES = 256;
  private static final long ENTRIES_MAX = 1 << 20;
  private static final long HEAP_BYTES_PER_ENTRY = 2048;

  // Offsets in the object.
  /** The log has no mirror and needs no hash, so this word is free to count {@link #releases}. */
  private static final int RELEASES = Header.HASH;

  /** The position after the last complete entry. */
  private static final int TAIL = Header.BYTES;

  /** The position up to which a writer may have overwritten older entries. */
  private static final int RESERVED = TAIL + 8;

  private static final int CAPACITY = RESERVED + 8;
  private static final int RING_OFFSET = CAPACITY + 8;
  private static final int NEWEST = RING_OFFSET + 8;

  /**
   * For each rank, the epoch of its latest publication, and the sign bit while it publishes a flag.
   */
  private static final int EPOCHS = NEWEST + NEWEST_ENTRIES * Long.BYTES;

  @Stable private static long address;
  private static long ring;
  private static long capacity;

  private ChangeLog() {}

  /** Finds the heap's log, or creates it. */
  static void open(int ranks) {
    address = Heap.retrying(() -> findOrCreate(ranks));
    ring = address + U.getLong(address + RING_OFFSET);
    capacity = U.getLong(address + CAPACITY);
  }

  private static long findOrCreate(int ranks) {
    if (Native.lookup(NAME) == 0) {
      long entries = Math.min(ENTRIES_MAX, Long.highestOneBit(Heap.bytes() / HEAP_BYTES_PER_ENTRY));
      long ringOffset = (EPOCHS + ranks * Long.BYTES + Heap.PAGE_BYTES - 1) & -Heap.PAGE_BYTES;
      long created = Allocator.changeLog(ringOffset + entries * Long.BYTES);
      U.putLong(created + CAPACITY, entries);
      U.putLong(created + RING_OFFSET, ringOffset);
      // If another JVM has been faster, its log keeps the name.
      Heap.check(Native.bind(NAME, created, false) ? 1 : 0);
    }
    return Native.lookup(NAME);
  }

  static long address() {
    return address;
  }

  static long tail() {
    return U.getLongVolatile(null, address + TAIL);
  }

  /** Fetches the first page for writing, because a JVM that acquires usually publishes next. */
  static long takeTail() {
    return Bits.loadForWriting(address + TAIL);
  }

  /** Returns the address of a rank's epoch, which is also the one that it gets requests for. */
  static long slotOf(int rank) {
    return address + EPOCHS + (long) rank * Long.BYTES;
  }

  static long publishedEpoch(int rank) {
    return Bits.loadForWriting(slotOf(rank)) & Long.MAX_VALUE;
  }

  static void setPublishedEpoch(int rank, long epoch) {
    U.putLongVolatile(null, slotOf(rank), epoch);
  }

  static void setPublishing(int rank, boolean isPublishing) {
    long epoch = publishedEpoch(rank);
    setPublishedEpoch(rank, isPublishing ? epoch | Long.MIN_VALUE : epoch);
  }

  /** Returns one of the first ranks that is publishing, or -1. */
  static int findPublisher(int ranks) {
    for (int rank = 0; rank < ranks; rank++) {
      if (U.getLongVolatile(null, slotOf(rank)) < 0) {
        return rank;
      }
    }
    return -1;
  }

  /** Returns a number that changes whenever any JVM has released some of its {@link Exports}. */
  static int releases() {
    return U.getIntVolatile(null, address + RELEASES);
  }

  static void countRelease() {
    U.getAndAddInt(null, address + RELEASES, 1);
  }

  static void lock() {
    long mutex = address + Header.MUTEX;
    if (!U.compareAndSetLong(null, mutex, 0, SharedMonitors.jvmId())) {
      // A writer that has died has not moved the tail, so the log is intact.
      Native.lock(mutex, SharedMonitors.jvmId());
    }
  }

  static void unlock() {
    SharedMonitors.unlockMutex(address, SharedMonitors.jvmId());
  }

  /** Returns the position at which the small ring has last wrapped around. */
  private static long lapOf(long position) {
    return position & -NEWEST_ENTRIES;
  }

  private static long inRing(long position) {
    return ring + (position & (capacity - 1)) * Long.BYTES;
  }

  private static long inNewest(long position) {
    return address + NEWEST + (position & (NEWEST_ENTRIES - 1)) * Long.BYTES;
  }

  static void append(long[] entries) {
    long start = tail();
    long end = start + entries.length;
    long first = Math.max(start, end - capacity);
    long reserved = U.getLong(address + RESERVED);
    // Only a writer that has died leaves a reservation beyond the tail.
    boolean hasWrapped = lapOf(reserved) > start;
    boolean wraps = hasWrapped || lapOf(end) > start;
    if (wraps && !hasWrapped) {
      fetchRing(first, end, true);
      // A reader turns to the large ring as soon as it sees the reservation.
      for (long position = lapOf(start); position < start; position++) {
        U.putLong(inRing(position), U.getLong(inNewest(position)));
      }
    }
    U.putLongVolatile(null, address + RESERVED, Math.max(end, reserved));
    for (long position = first; position < end; position++) {
      long entry = entries[(int) (position - start)];
      U.putLong(inNewest(position), entry);
      if (wraps) {
        U.putLong(inRing(position), entry);
      }
    }
    U.putLongVolatile(null, address + TAIL, end);
  }

  /** Returns the distinct entries between two positions, or null if they have been overwritten. */
  static long[] read(long start, long end) {
    Longs entries = new Longs();
    long split = isIntact(start, NEWEST_ENTRIES) ? start : Math.max(start, lapOf(end));
    for (long position = split; position < end; position++) {
      entries.add(U.getLong(inNewest(position)));
    }
    if (!isIntact(split, NEWEST_ENTRIES)) {
      if (split < lapOf(end)) {
        // The last entries may still be only in the small ring. The next attempt splits there.
        return read(start, end);
      }
      entries = new Longs();
      split = end;
    }
    if (split > start && isIntact(start, capacity)) {
      fetchRing(start, split, false);
      for (long position = start; position < split; position++) {
        entries.add(U.getLong(inRing(position)));
      }
    }
    return isIntact(start, capacity) ? entries.toSortedSet() : null;
  }

  /** Returns whether no writer has started to overwrite a position in the ring of this size. */
  private static boolean isIntact(long position, long size) {
    U.loadFence();
    return U.getLongVolatile(null, address + RESERVED) - position <= size;
  }

  private static void fetchRing(long start, long end, boolean isForWriting) {
    long first = start & (capacity - 1);
    long beforeWrap = Math.min(end - start, capacity - first);
    PageSet pages = new PageSet();
    pages.add(ring + first * Long.BYTES, beforeWrap * Long.BYTES);
    pages.add(ring, (end - start - beforeWrap) * Long.BYTES);
    pages.fetch(isForWriting);
  }
}
