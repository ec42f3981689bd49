package scifs.jvm.runtime.mirror;

import static scifs.jvm.runtime.heap.Heap.U;

import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import jdk.internal.vm.annotation.ForceInline;
import scifs.jvm.runtime.heap.Longs;
import scifs.jvm.runtime.heap.PageSet;
import scifs.jvm.runtime.heap.Twins;

/** Applies the {@link ChangeLog} to this JVM's mirrors, and keeps track of what that costs. */
final class Refreshes {
  /** The position in the log up to which all mirrors have been refreshed. */
  private static volatile long applied;

  /** The addresses of the mirrors that have been refreshed repeatedly in this period. */
  private static Longs busy = new Longs();

  /**
   * A mirror's note is this after its first refresh in the period, and one more after the second.
   */
  private static long period = 2;

  private static volatile long nanos;
  private static volatile long bytes;

  private Refreshes() {}

  @ForceInline
  static long applied() {
    return applied;
  }

  /** Returns the time that refreshes have taken since {@link #takeBusyMirrors}. */
  static long nanos() {
    return nanos;
  }

  /** Returns the size of the blocks that have been refreshed since then. */
  static long bytes() {
    return bytes;
  }

  // The remaining methods require the heap's lock.

  /** Skips entries that cannot concern any mirror. */
  static void skipTo(long position) {
    applied = position;
  }

  static void applyUpTo(long position) {
    if (position <= applied) {
      return;
    }
    long start = System.nanoTime();
    long[] entries = ChangeLog.read(applied, position);
    apply(entries != null ? entries : allEntries());
    applied = position;
    nanos += System.nanoTime() - start;
  }

  private static void apply(long[] entries) {
    List<Block> blocks = new ArrayList<>();
    List<Block> withFlags = new ArrayList<>();
    PageSet pages = new PageSet();
    for (long entry : entries) {
      long address = Block.addressOf(entry);
      if (Block.numberOf(entry) == Block.FRESH_PAGE) {
        FreshPages.add(address);
      }
      Object mirror = Mirrors.peek(address);
      if (!Block.isReplica(mirror, address)) {
        continue;
      }
      Block block = new Block(mirror, address, Block.numberOf(entry));
      // The entry may be that of an earlier object at this address.
      if (block.bytes > 0) {
        (block.hasFlag() ? withFlags : blocks).add(block);
        pages.add(block.start(), block.bytes);
      }
    }
    // A thread that polls a flag meanwhile expects the data to come first.
    blocks.addAll(withFlags);
    pages.fetch(false);
    long previous = 0;
    long total = 0;
    for (Block block : blocks) {
      Replicas.refresh(block);
      total += block.bytes;
      // The blocks of one object follow each other, and count once.
      if (block.address != previous) {
        count(block.address);
        previous = block.address;
      }
    }
    bytes += total;
  }

  private static void count(long address) {
    long note = Twins.noteOf(address);
    if (U.getLong(note) == period) {
      U.putLong(note, period + 1);
      busy.add(address);
    } else if (U.getLong(note) != period + 1) {
      U.putLong(note, period);
    }
  }

  private static int replicatedBlocks(Object mirror, long address) {
    return mirror == null || Block.twinBytes(mirror, address) == 0 ? 0 : Block.countOf(mirror);
  }

  /** Returns an entry for each block of each mirror. */
  private static long[] allEntries() {
    Longs entries = new Longs();
    for (long address : Mirrors.addresses()) {
      int count = replicatedBlocks(Mirrors.peek(address), address);
      for (int number = 0; number < count; number++) {
        entries.add(Block.entry(address, number));
      }
    }
    return entries.toArray();
  }

  /**
   * Returns the addresses of the mirrors that were refreshed repeatedly, and starts counting anew.
   */
  static Set<Long> takeBusyMirrors() {
    Set<Long> addresses = new HashSet<>();
    for (long address : busy.toArray()) {
      addresses.add(address);
    }
    busy = new Longs();
    period += 2;
    nanos = 0;
    bytes = 0;
    return addresses;
  }
}
