package scifs.jvm.runtime.mirror;

import java.util.Objects;
import scifs.jvm.patch.Intercept;
import scifs.jvm.patch.Redirect;
import scifs.jvm.runtime.Native;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.heap.Longs;
import scifs.jvm.runtime.heap.ServiceThread;
import scifs.jvm.runtime.monitor.Epochs;
import scifs.jvm.runtime.monitor.Suspension;
import scifs.jvm.runtime.monitor.ThreadContext;
import scifs.jvm.runtime.object.Marks;

/**
 * Takes part in collections of the shared heap.
 *
 * <p>The roots are the mirrors that survive a collection of the JVM's own heap. From then until
 * marking ends, every address that gets a mirror or is copied without one is logged. A thread can
 * thus hold only objects that will be marked, and storing a reference needs no barrier.
 */
public final class Collector implements Runnable {
  // The phases of scifs_heap::gc.
  private static final int CLEAR = 1;
  private static final int ARM = 2;
  private static final int MARK = 4;
  private static final int SWEEP = 5;
  private static final int REVIVE = 6;
  private static final int SEAL = 7;

  /** Other threads may produce garbage all the time, so {@code System.gc} must stop somewhere. */
  private static final int REQUESTED_COLLECTIONS_MAX = 3;

  /** The current collection has had the first of its two revivals. */
  private static boolean hasRevived;

  /** The epoch in which the previous collection started. */
  private static long previousEpoch;

  private Collector() {}

  /** Starts the thread that answers the heap's handshakes. */
  public static void start() {
    Enqueuer.start();
    new ServiceThread("scifs-collector", new Collector()).start();
  }

  /** Programs expect their references to be cleared afterwards, and some wait for that. */
  @Redirect(value = "java/lang/System.gc", applicationOnly = true)
  @Intercept("sun/management/MemoryImpl.gc(")
  public static void collectBothHeaps() {
    if (!Marks.isActive() || !collectUntilNothingIsReleased()) {
      System.gc();
    }
  }

  /**
   * An object that one collection releases, and the mirrors that it refers to, are garbage only in
   * the next one. Each starts by collecting the heaps of all JVMs. Returns false if it gives up.
   */
  private static boolean collectUntilNothingIsReleased() {
    for (int i = 0; i < REQUESTED_COLLECTIONS_MAX; i++) {
      int releases = ChangeLog.releases();
      Native.collect(false);
      if (ChangeLog.releases() == releases) {
        return true;
      }
    }
    return false;
  }

  @Redirect(value = "java/lang/Runtime.gc", applicationOnly = true)
  public static void collectBothHeaps(Runtime runtime) {
    Objects.requireNonNull(runtime);
    collectBothHeaps();
  }

  @Override
  public void run() {
    ThreadContext.of(Thread.currentThread()).isPassive = true;
    while (true) {
      int phase = Native.awaitPhase();
      if (phase < 0) {
        return;
      }
      if (phase == CLEAR) {
        discardUnusedMirrors();
      }
      synchronized (Heap.LOCK) {
        enter(phase);
      }
      if (phase == SWEEP) {
        Cycles.detect();
      }
    }
  }

  private static void discardUnusedMirrors() {
    Cycles.prepareCollection();
    // Outdated references, in the heap or in a mirror, would keep garbage alive.
    Publication.attempt();
    Publication.settle();
    Coherence.catchUp();
    synchronized (Heap.LOCK) {
      // A deferral keeps its holder alive. The publications above may have added some.
      Deferrals.giveUpAll();
    }
    if (Native.isCollectionUrgent()) {
      SoftReferences.expire();
    }
    boolean isCollected;
    synchronized (Heap.LOCK) {
      Mirrors.weaken();
      isCollected = Changes.hasRecentSince(previousEpoch) && collectDespiteBusyThreads();
      previousEpoch = Epochs.current();
    }
    if (!isCollected) {
      System.gc();
    }
  }

  /**
   * A thread that only computes never leaves its epoch, which keeps every later block recent. Only
   * the JVM's collector can tell which of their mirrors the thread still has.
   */
  private static boolean collectDespiteBusyThreads() {
    Suspension suspension = new Suspension();
    try {
      boolean isStopped = suspension.begin();
      if (isStopped) {
        recordRecentStores();
        Changes.collectRecent();
      }
      return isStopped;
    } finally {
      suspension.end();
    }
  }

  private static void recordRecentStores() {
    for (Block block = Changes.firstRecent(); block != null; block = block.next) {
      if (block.isPaged) {
        Changes.log(block.address, block.number);
      } else if (Replicas.isChanged(block)) {
        Changes.markDirty(block.mirror, block.address, block.number);
      }
    }
  }

  private static void enter(int phase) {
    boolean isMarking = phase >= ARM && phase <= MARK || phase == SEAL || phase == REVIVE;
    Longs roots = Roots.takeLog(isMarking);
    if (phase == ARM) {
      startCycle(roots);
    } else if (phase == REVIVE) {
      revive(roots);
    }
    if (phase == SEAL || !isMarking) {
      Anchors.setSealed(phase == SEAL);
    }
    Native.enterPhase(phase, roots.toArray());
  }

  private static void startCycle(Longs roots) {
    hasRevived = false;
    boolean isUrgent = Native.isCollectionUrgent();
    Exports.startCycle(roots);
    for (long address : Mirrors.addresses()) {
      if (!Exports.contains(address)) {
        roots.add(address);
      }
    }
    Roots.addPinned(roots);
    // The JVM may collect a mirror at any time. One that these steps still find is a root already.
    Anchors.startCycle();
    SharedReferences.startCycle(roots, isUrgent);
    if (!isUrgent) {
      SoftReferences.addReferents(roots);
    }
  }

  private static void revive(Longs roots) {
    if (Exports.releaseUnmarked(roots, !hasRevived)) {
      ChangeLog.countRelease();
    }
    if (hasRevived) {
      // No JVM marks during this phase, so all of them judge by the same marks.
      Anchors.judge(roots);
      SharedReferences.judge(roots);
    }
    hasRevived = true;
  }
}
