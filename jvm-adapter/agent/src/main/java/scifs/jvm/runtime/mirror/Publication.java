package scifs.jvm.runtime.mirror;

import java.util.ArrayList;
import java.util.List;
import java.util.function.LongSupplier;
import scifs.jvm.runtime.StackRoom;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.heap.PageSet;
import scifs.jvm.runtime.heap.Stamps;
import scifs.jvm.runtime.monitor.Epochs;
import scifs.jvm.runtime.monitor.Handovers;
import scifs.jvm.runtime.monitor.Progress;
import scifs.jvm.runtime.monitor.ThreadContext;
import scifs.jvm.runtime.object.Addresses;
import scifs.jvm.runtime.object.Phase;
import scifs.jvm.runtime.type.Field;

/**
 * Brings the heap up to date with this JVM: it shares the wanted objects, writes the changes of the
 * dirty and the lagging blocks, and names them in the log.
 *
 * <p>The changes can refer to further wanted objects, and newly shared objects may start out dirty,
 * so this takes several rounds, each of which is an epoch.
 *
 * <p>A publication for which another JVM may be waiting shares only a <em>portion</em> of a large
 * graph. That JVM then reads one portion while the {@link Publisher} shares the next.
 */
final class Publication implements LongSupplier {
  /** Sharing an object takes room in the JVM's heap too, so no publication shares more. */
  private static final int OBJECTS_MAX =
      (int) Math.min(1 << 20, Runtime.getRuntime().maxMemory() / 4096);

  /** The objects of a round are visited several times, and should stay in the processor's cache. */
  private static final int OBJECTS_PER_ROUND = 2048;

  /** Sharing this many objects takes about ten times as long as telling another JVM about them. */
  private static final int PORTION_MIN = 16_384;

  /** Each portion publishes the dirty blocks too, which must remain a small part of its work. */
  private static final long OBJECTS_PER_DIRTY_BLOCK = 8;

  private enum Extent {
    PORTION,
    WHOLE
  }

  /** So few blocks cost less than the pages that any publication moves. */
  private static final int CHEAP_BLOCKS = 256;

  /** This is about 30 times what a further block costs this JVM, another one and their daemons. */
  private static final long QUIET_NANOS_PER_BLOCK = 200_000;

  private static final long QUIET_NANOS_MAX = 3_000_000_000L;

  private static boolean isRunning;
  private static volatile long endedAt = System.nanoTime();

  /** The latest publication has left wanted objects for the next one. */
  private static volatile boolean hasBacklog;

  private static volatile long publishedEpoch;

  private final Extent extent;

  /** An object that must be shared, or null, and the reference to it if there is one. */
  private final Object root;

  private final Object holder;
  private final Field field;

  private Publication(Extent extent) {
    this(extent, null, null, null);
  }

  private Publication(Extent extent, Object root, Object holder, Field field) {
    this.extent = extent;
    this.root = root;
    this.holder = holder;
    this.field = field;
  }

  /** Throws an {@link OutOfMemoryError} if the heap is full. */
  static void run() {
    share(null, null, null);
  }

  /** Returns false if memory or the stack has run out, which leaves the changes unpublished. */
  static boolean runIfPossible() {
    try {
      complete(new Publication(Extent.PORTION), true);
      return true;
    } catch (OutOfMemoryError | StackOverflowError e) {
      return false;
    }
  }

  /** Threads that rewrite much data between two releases would pass on each intermediate result. */
  static boolean isDue() {
    long quietNanos = (Changes.dirtyCount() - CHEAP_BLOCKS) * QUIET_NANOS_PER_BLOCK;
    return System.nanoTime() - endedAt >= Math.min(quietNanos, QUIET_NANOS_MAX);
  }

  /** Does what it can without waiting for a collection. Returns false if the heap was too full. */
  static boolean attempt() {
    return attempt(Extent.WHOLE);
  }

  static void attemptPortion() {
    attempt(Extent.PORTION);
  }

  private static boolean attempt(Extent extent) {
    boolean isComplete = Heap.attempt(new Publication(extent));
    Handovers.startHelpers();
    return isComplete;
  }

  static long share(Object root, Object holder, Field field) {
    return complete(new Publication(Extent.WHOLE, root, holder, field), false);
  }

  /** Publishes for another JVM. The portion starts with the requested object, which may be null. */
  static void answer(Object requested) {
    complete(new Publication(Extent.PORTION, requested, null, null), false);
  }

  static long publishedEpoch() {
    return publishedEpoch;
  }

  static boolean hasBacklog() {
    return hasBacklog;
  }

  private static long complete(Publication publication, boolean isOptional) {
    Progress progress = ThreadContext.beginStall();
    try {
      return Heap.retrying(publication, isOptional);
    } finally {
      progress.endStall();
      if (!Thread.holdsLock(Heap.LOCK)) {
        Handovers.startHelpers();
      }
    }
  }

  /** Makes one attempt, and returns the address of the root. */
  @Override
  public long getAsLong() {
    StackRoom.checkForPublication();
    long address = Naming.name(root, holder, field, null);
    // A customization may share a further object, which then becomes part of this publication.
    if (isRunning) {
      return address;
    }
    // A string or a symbol is complete as soon as it has an address.
    if (root != null && Addresses.phaseOf(root) == Phase.SHARED) {
      return address;
    }
    if (root != null) {
      Naming.prefer(root);
    }
    List<Block> inspected = new ArrayList<>();
    boolean isComplete = false;
    // In a lasting heap, the stamps of the new objects name the position after this publication.
    boolean holdsLog = Peers.isLasting();
    isRunning = true;
    Changes.announceWork();
    if (holdsLog) {
      ChangeLog.lock();
    }
    try {
      if (Overflows.isNoted()) {
        recordLostStores();
      }
      boolean hasShared = runRounds(inspected);
      FreshPages.logFilled();
      // Another JVM waits only for a portion. It gets the epoch of the others with a message, or
      // asks for it, so new objects alone need not move the log's page.
      if (extent == Extent.PORTION || Changes.hasUnlogged() || Peers.isLasting()) {
        writeLog(hasShared);
      }
      publishedEpoch = Epochs.current();
      isComplete = true;
    } catch (RuntimeException e) {
      // The heap is full. A block that stayed dirty would keep its mirror, which may be garbage.
      inspected = unpublished(inspected);
      throw e;
    } finally {
      if (holdsLog) {
        ChangeLog.unlock();
      }
      if (!isComplete) {
        setPublishing(false);
        Freezing.abandon();
        for (Block block : inspected) {
          Changes.markDirty(block.mirror, block.address, block.number);
        }
      }
      isRunning = false;
      hasBacklog = Naming.wantedCount() > 0;
      endedAt = System.nanoTime();
    }
    Changes.finishWork(hasBacklog);
    return address;
  }

  /** Compares all mirrors with their twins. */
  private static void recordLostStores() {
    Overflows.clear();
    try {
      for (long address : Mirrors.addresses()) {
        Object mirror = Mirrors.peek(address);
        int blocks = Block.isReplica(mirror, address) ? Block.countOf(mirror) : 0;
        for (int number = 0; number < blocks; number++) {
          if (mayBeUnpublished(new Block(mirror, address, number))) {
            Changes.markDirty(mirror, address, number);
          }
        }
      }
    } catch (OutOfMemoryError e) {
      Overflows.note();
      throw e;
    }
  }

  private static boolean mayBeUnpublished(Block block) {
    return block.isPaged || Replicas.isChanged(block);
  }

  private static List<Block> unpublished(List<Block> inspected) {
    List<Block> blocks = new ArrayList<>();
    for (Block block : inspected) {
      if (mayBeUnpublished(block)) {
        blocks.add(block);
      }
    }
    return blocks;
  }

  /** Returns whether any object has become shared. */
  private boolean runRounds(List<Block> inspected) {
    int objectsMax = objectsMax();
    int shared = 0;
    boolean mayShare = true;
    do {
      int limit = mayShare ? OBJECTS_PER_ROUND : 0;
      int frozen = Freezing.freeze(Peers.isLasting() ? Integer.MAX_VALUE : limit);
      shared += frozen;
      runRound(frozen > 0, inspected);
      boolean lacksRoot = root != null && Addresses.phaseOf(root) != Phase.SHARED;
      mayShare = shared < objectsMax || lacksRoot || Peers.isLasting();
    } while (Changes.firstDirty() != null || mayShare && Naming.wantedCount() > 0);
    return shared > 0;
  }

  private int objectsMax() {
    if (extent == Extent.WHOLE) {
      return OBJECTS_MAX;
    }
    long portion = PORTION_MIN + OBJECTS_PER_DIRTY_BLOCK * Changes.dirtyCount();
    return (int) Math.min(OBJECTS_MAX, portion);
  }

  private static void runRound(boolean hasFrozen, List<Block> inspected) {
    int first = inspected.size();
    long epoch = Epochs.current() + 1;
    for (Block block = Changes.firstDirty(); block != null; block = Changes.firstDirty()) {
      inspected.add(block);
      Changes.cleanFirst(epoch);
    }
    Epochs.advance(hasFrozen || inspected.size() > first, hasFrozen);
    Changes.addRecent(Epochs.takeLag(), epoch, inspected);
    if (hasFrozen) {
      Freezing.complete(stamp());
    }
    List<Block> changed = new ArrayList<>();
    PageSet pages = new PageSet();
    boolean hasFlag = false;
    for (Block block : inspected.subList(first, inspected.size())) {
      if (block.isPaged) {
        Changes.log(block.address, block.number);
      } else if (Replicas.isChanged(block)) {
        changed.add(block);
        hasFlag |= block.hasFlag();
        pages.add(block.start(), block.bytes);
      }
    }
    pages.fetch(true);
    if (hasFlag) {
      // A thread that polls the flag must wait for the other blocks.
      setPublishing(true);
    }
    for (Block block : changed) {
      Replicas.publish(block);
    }
  }

  /** Returns a stamp that stands for the publication that is running. */
  private static long stamp() {
    return Peers.isLasting()
        ? ChangeLog.tail() + 1
        : Stamps.promise(Peers.rank(), Epochs.current());
  }

  /** Names the changed blocks in the log, which the caller holds already if the heap is lasting. */
  static void writeLog(boolean hasStamped) {
    long[] entries = Changes.takeUnlogged();
    if (Peers.isLasting() && hasStamped && entries.length == 0) {
      entries = new long[] {Block.entry(ChangeLog.address(), 0)};
    }
    if (!Peers.isLasting()) {
      ChangeLog.lock();
    }
    long start = ChangeLog.tail();
    ChangeLog.append(entries);
    if (!Peers.isLasting()) {
      ChangeLog.setPublishedEpoch(Peers.rank(), Epochs.current());
      ChangeLog.unlock();
    }
    Refreshes.applyUpTo(start);
    Refreshes.skipTo(start + entries.length);
  }

  /** Publishes even the stores of threads that have not polled, and lets go of old blocks. */
  static void settle() {
    synchronized (Heap.LOCK) {
      if (Changes.hasRecent()) {
        Epochs.pollForAll();
      }
    }
    if (Changes.mayBeUnpublished()) {
      attemptPortion();
    }
    synchronized (Heap.LOCK) {
      Changes.trim();
    }
  }

  private static void setPublishing(boolean isPublishing) {
    if (!Peers.isLasting()) {
      ChangeLog.setPublishing(Peers.rank(), isPublishing);
    }
  }
}
