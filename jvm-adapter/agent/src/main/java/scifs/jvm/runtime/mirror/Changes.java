package scifs.jvm.runtime.mirror;

import static scifs.jvm.runtime.heap.Heap.U;

import java.util.HashSet;
import java.util.List;
import java.util.Set;
import jdk.internal.vm.annotation.DontInline;
import jdk.internal.vm.annotation.ForceInline;
import scifs.jvm.runtime.CalledByC1;
import scifs.jvm.runtime.Native;
import scifs.jvm.runtime.heap.Header;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.heap.Longs;
import scifs.jvm.runtime.monitor.Epochs;
import scifs.jvm.runtime.object.Addresses;
import scifs.jvm.runtime.object.SharedObject;

/**
 * Records the blocks of shared objects to which this JVM has stored.
 *
 * <p>A block is <em>dirty</em> from its first store until a publication cleans it. It then stays
 * <em>recent</em> until all threads have polled, because one of them may still be storing to it
 * unnoticed; see {@link Epochs}. Both lists keep their mirrors alive. Only the methods that
 * barriers call take the heap's lock themselves.
 */
public final class Changes {
  private static final byte DIRTY = 0;
  private static final int RECENT_BLOCKS_MIN = 4096;

  /** Has a byte for each block: {@link #DIRTY}, or a hash of the epoch in which it was cleaned. */
  private static final class Flags {
    static final long BASE =
        Native.reserve((Heap.bytes() >>> Header.SPACING_SHIFT) + Heap.PAGE_BYTES)
            - (Heap.lowestAddress() >>> Header.SPACING_SHIFT);
  }

  private static Block dirty;
  private static int dirtyCount;

  /** The newest comes first. */
  private static Block recent;

  private static int recentCount;
  private static int recentCountMax = RECENT_BLOCKS_MIN;

  /** The entries for blocks that have changed in the heap, and that the log does not name yet. */
  private static Longs unlogged;

  /** A publication has something to do, or is still doing it. */
  private static volatile boolean hasWork;

  private Changes() {}

  static void initialize() {
    U.ensureClassInitialized(Flags.class);
    unlogged = new Longs();
  }

  @ForceInline
  private static long flagOf(long start) {
    return Flags.BASE + (start >>> Header.SPACING_SHIFT);
  }

  /** Follows a store to a field of a shared object. */
  @CalledByC1
  public static void afterStore(SharedObject mirror) {
    if (U.getByte(flagOf(mirror.$scifs$address + Header.BYTES)) != DIRTY) {
      record(mirror, 0);
    }
  }

  /** Follows a store to a shared array, at an offset from its first element in the heap. */
  @ForceInline
  public static void afterStore(Object array, long data, long offset) {
    if (U.getByte(flagOf(data + (offset & -Block.BYTES))) != DIRTY) {
      record(array, (int) (offset >>> Block.SHIFT));
    }
  }

  /** Follows stores to a range of a shared array. */
  @DontInline
  public static void afterStores(Object array, long offset, long bytes) {
    long data = Addresses.find(array) + Header.BYTES;
    afterStores(
        array, data, Math.max(offset, 0), Math.min(offset + bytes, Block.trackedBytes(array)));
  }

  /** The same for the offsets from a start to an end, which must be within the array. */
  @ForceInline
  public static void afterStores(Object array, long data, long start, long end) {
    for (long offset = start & -Block.BYTES; offset < end; offset += Block.BYTES) {
      afterStore(array, data, offset);
    }
  }

  @DontInline
  private static void record(Object mirror, int number) {
    synchronized (Heap.LOCK) {
      try {
        markDirty(mirror, Addresses.find(mirror), number);
        Footprint.afterStore(mirror, Addresses.find(mirror), number);
      } catch (OutOfMemoryError e) {
        Overflows.note();
        throw e;
      }
    }
  }

  static void markDirty(Object mirror, long address, int number) {
    Block block = new Block(mirror, address, number);
    if (U.getByte(flagOf(block.start())) != DIRTY) {
      block.next = dirty;
      dirty = block;
      dirtyCount++;
      hasWork = true;
      // A thread that finds the flag set relies on the next release to see that there is work.
      U.putByte(flagOf(block.start()), DIRTY);
    }
  }

  /** Records all blocks of an object, whatever their flags say. */
  static void markAllDirty(Object mirror, long address) {
    watch(mirror, address);
    for (int number = Block.countOf(mirror) - 1; number >= 0; number--) {
      markDirty(mirror, address, number);
    }
  }

  /** Starts to track an object that is about to become a mirror. */
  static void watch(Object mirror, long address) {
    for (long number = Block.countOf(mirror) - 1; number >= 0; number--) {
      U.putByte(flagOf(address + Header.BYTES + (number << Block.SHIFT)), hashOf(0));
    }
  }

  private static byte hashOf(long epoch) {
    return (byte) (epoch % 255 + 1);
  }

  /** Returns the first of the dirty blocks, which are linked, or null. */
  static Block firstDirty() {
    return dirty;
  }

  /** May be called without the lock. */
  static int dirtyCount() {
    return dirtyCount;
  }

  /** Cleans the first dirty block for the epoch that is about to start. */
  static void cleanFirst(long epoch) {
    Block block = dirty;
    dirty = block.next;
    dirtyCount--;
    block.epoch = epoch;
    block.next = recent;
    recent = block;
    recentCount++;
    U.putByte(flagOf(block.start()), hashOf(epoch));
  }

  /** Adds the blocks that were cleaned after one epoch and before another. */
  static void addRecent(long after, long before, List<Block> blocks) {
    for (Block block = recent; block != null && block.epoch > after; block = block.next) {
      if (block.epoch < before && isLatest(block)) {
        blocks.add(block);
      }
    }
  }

  /** Returns false if the block has certainly been dirty again. */
  private static boolean isLatest(Block block) {
    return U.getByte(flagOf(block.start())) == hashOf(block.epoch);
  }

  static boolean hasRecent() {
    return recent != null;
  }

  /** Drops the recent blocks that all threads have left behind, and those with a newer record. */
  static void trim() {
    long safe = Epochs.oldestSafe();
    Block last = null;
    recentCount = 0;
    for (Block block = recent; block != null && block.epoch > safe; block = block.next) {
      if (!isLatest(block)) {
        continue;
      }
      if (last == null) {
        recent = block;
      } else {
        last.next = block;
      }
      last = block;
      recentCount++;
    }
    if (last == null) {
      recent = null;
    } else {
      last.next = null;
    }
    recentCountMax = Math.max(RECENT_BLOCKS_MIN, 2 * recentCount);
  }

  /** Returns whether a block has stayed recent since this epoch. */
  static boolean hasRecentSince(long epoch) {
    for (Block block = recent; block != null; block = block.next) {
      if (block.epoch <= epoch) {
        return true;
      }
    }
    return false;
  }

  /** Returns the first of the recent blocks, which are linked, or null. */
  static Block firstRecent() {
    return recent;
  }

  /**
   * Collects the JVM's heap, including the mirrors that only recent blocks keep. Every store until
   * this returns must be recorded. A thread that can store later has the mirror, which so survives.
   */
  static void collectRecent() {
    for (Block block = recent; block != null; block = block.next) {
      if (Mirrors.peek(block.address) == block.mirror) {
        block.mirror = null;
      }
    }
    System.gc();
    Block last = null;
    for (Block block = recent; block != null; block = block.next) {
      if (block.mirror == null) {
        block.mirror = Mirrors.peek(block.address);
      }
      if (block.mirror != null) {
        last = block;
      } else if (last == null) {
        recent = block.next;
      } else {
        last.next = block.next;
      }
    }
    trim();
  }

  /** Returns the addresses of the objects for which compiled code may have outdated tests. */
  static Set<Long> unsettledAddresses() {
    Set<Long> addresses = new HashSet<>();
    for (Block block = dirty; block != null; block = block.next) {
      addresses.add(block.address);
    }
    for (Block block = recent; block != null; block = block.next) {
      addresses.add(block.address);
    }
    return addresses;
  }

  /** Has the next publication name a block that this JVM has changed in the heap. */
  static void log(long address, int number) {
    unlogged.add(Block.entry(address, number));
    hasWork = true;
  }

  static long[] takeUnlogged() {
    long[] entries = unlogged.toSortedSet();
    unlogged = new Longs();
    return entries;
  }

  static boolean hasUnlogged() {
    return unlogged.size() > 0;
  }

  static boolean hasManyUnlogged() {
    return unlogged.size() > RECENT_BLOCKS_MIN;
  }

  static void announceWork() {
    hasWork = true;
  }

  static void finishWork(boolean hasOther) {
    hasWork = hasOther || dirty != null;
    if (recentCount > recentCountMax) {
      trim();
    }
  }

  /** Returns false if other JVMs can see every store that precedes a release in this one. */
  @ForceInline
  static boolean mayBeUnpublished() {
    // A publication announces its work before it takes the note or the lag.
    return Overflows.isNoted() || Epochs.hasLag() || hasWork;
  }
}
