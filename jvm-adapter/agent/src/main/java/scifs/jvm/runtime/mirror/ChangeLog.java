package scifs.jvm.runtime.mirror;

import static scifs.jvm.runtime.heap.Heap.U;

import jdk.internal.vm.annotation.Stable;
import scifs.jvm.runtime.Native;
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
 * needs only that page.
 */
final class ChangeLog {
  private static final String NAME = "java changes";
  private static final int NEWEST_ENTRIES = 256;
  private static final long ENTRIES_MAX = 1 << 20;
  private static final long HEAP_BYTES_PER_ENTRY = 2048;

  // Offsets in the object.
  /** The position after the last complete entry. */
  private static final int TAIL = Header.BYTES;

  /** The position up to which a writer may have overwritten older entries. */
  private static final int RESERVED = TAIL + 8;

  private static final int CAPACITY = RESERVED + 8;
  private static final int RING_OFFSET = CAPACITY + 8;
  private static final int NEWEST = RING_OFFSET + 8;

  /** For each rank, the epoch of its latest publication, and the sign bit during the next. */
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
    return loadForWriting(address + TAIL);
  }

  /**
   * An atomic instruction fetches its page for writing at once, even if it fails. An addition would
   * not do, because it starts with a load until C2 has compiled it.
   */
  private static long loadForWriting(long word) {
    return U.compareAndExchangeLong(null, word, -1, -1);
  }

  /** Returns the address of a rank's epoch, which is also the one that it gets requests for. */
  static long slotOf(int rank) {
    return address + EPOCHS + (long) rank * Long.BYTES;
  }

  static long publishedEpoch(int rank) {
    return U.getLongVolatile(null, slotOf(rank)) & Long.MAX_VALUE;
  }

  static void setPublishedEpoch(int rank, long epoch) {
    U.putLongVolatile(null, slotOf(rank), epoch);
  }

  static void setPublishing(int rank, boolean isPublishing) {
    long epoch = loadForWriting(slotOf(rank)) & Long.MAX_VALUE;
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

  static void append(long[] entries) {
    long start = tail();
    long end = start + entries.length;
    U.putLongVolatile(null, address + RESERVED, Math.max(end, U.getLong(address + RESERVED)));
    fetchRing(Math.max(start, end - capacity), end, true);
    for (long position = Math.max(start, end - capacity); position < end; position++) {
      long entry = entries[(int) (position - start)];
      U.putLong(ring + (position & (capacity - 1)) * Long.BYTES, entry);
      U.putLong(address + NEWEST + (position & (NEWEST_ENTRIES - 1)) * Long.BYTES, entry);
    }
    U.putLongVolatile(null, address + TAIL, end);
  }

  /** Returns the distinct entries between two positions, or null if they have been overwritten. */
  static long[] read(long start, long end) {
    long[] entries = read(address + NEWEST, NEWEST_ENTRIES, start, end);
    if (entries != null || end - start > capacity) {
      return entries;
    }
    fetchRing(start, end, false);
    return read(ring, capacity, start, end);
  }

  private static void fetchRing(long start, long end, boolean isForWriting) {
    long first = start & (capacity - 1);
    long beforeWrap = Math.min(end - start, capacity - first);
    PageSet pages = new PageSet();
    pages.add(ring + first * Long.BYTES, beforeWrap * Long.BYTES);
    pages.add(ring, (end - start - beforeWrap) * Long.BYTES);
    pages.fetch(isForWriting);
  }

  private static long[] read(long base, long size, long start, long end) {
    if (U.getLongVolatile(null, address + RESERVED) - start > size) {
      return null;
    }
    Longs entries = new Longs();
    for (long position = start; position < end; position++) {
      entries.add(U.getLong(base + (position & (size - 1)) * Long.BYTES));
    }
    U.loadFence();
    boolean isIntact = U.getLongVolatile(null, address + RESERVED) - start <= size;
    return isIntact ? entries.toSortedSet() : null;
  }
}
