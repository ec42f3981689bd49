package scifs.jvm.runtime.mirror;

import java.util.ArrayList;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import jdk.internal.vm.annotation.DontInline;
import jdk.internal.vm.annotation.ForceInline;
import scifs.jvm.runtime.heap.Longs;
import scifs.jvm.runtime.heap.PageSet;

/** Applies the {@link ChangeLog} to this JVM's mirrors, and keeps track of what that costs. */
final class Refreshes {
  /** The position in the log up to which all mirrors have been refreshed. */
  private static volatile long applied;

  /** How often the mirror of each address has been refreshed. */
  private static final Map<Long, Integer> COUNTS = new HashMap<>();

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
    PageSet pages = new PageSet();
    for (long entry : entries) {
      long address = Block.addressOf(entry);
      Block block = new Block(Mirrors.peek(address), address, Block.numberOf(entry));
      // The entry may be that of an earlier object at this address.
      if (block.number < replicatedBlocks(block.mirror, address)) {
        blocks.add(block);
        pages.add(block.start(), block.bytes());
      }
    }
    pages.fetch(false);
    long previous = 0;
    long total = 0;
    for (Block block : blocks) {
      Replicas.refresh(block);
      total += block.bytes();
      // The blocks of one object follow each other, and count once.
      if (block.address != previous) {
        count(block.address);
        previous = block.address;
      }
    }
    bytes += total;
  }

  @DontInline
  private static void count(long address) {
    COUNTS.put(address, COUNTS.getOrDefault(address, 0) + 1);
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
    Set<Long> busy = new HashSet<>();
    for (Map.Entry<Long, Integer> entry : COUNTS.entrySet()) {
      if (entry.getValue() > 1) {
        busy.add(entry.getKey());
      }
    }
    COUNTS.clear();
    nanos = 0;
    bytes = 0;
    return busy;
  }
}
