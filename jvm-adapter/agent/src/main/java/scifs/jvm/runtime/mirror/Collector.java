package scifs.jvm.runtime.mirror;

import scifs.jvm.runtime.Native;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.heap.Longs;
import scifs.jvm.runtime.heap.ServiceThread;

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

  private Collector() {}

  /** Starts the thread that answers the heap's handshakes. */
  public static void start() {
    new ServiceThread("scifs-collector", new Collector()).start();
  }

  @Override
  public void run() {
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
    synchronized (Heap.LOCK) {
      // A claim keeps its array alive.
      Workspaces.giveUpAll();
    }
    Cycles.prepareCollection();
    // Outdated references, in the heap or in a mirror, would keep garbage alive.
    Publication.attempt();
    Publication.settle();
    Coherence.catchUp();
    synchronized (Heap.LOCK) {
      Mirrors.weaken();
    }
    Referents.purge();
    System.gc();
  }

  private static void enter(int phase) {
    boolean isMarking = phase >= ARM && phase <= MARK || phase == REVIVE;
    Longs roots = Roots.takeLog(isMarking);
    if (phase == ARM) {
      Exports.startCycle(roots);
      for (long address : Mirrors.addresses()) {
        if (!Exports.contains(address)) {
          roots.add(address);
        }
      }
      Roots.addPinned(roots);
    } else if (phase == REVIVE) {
      Exports.releaseUnmarked(roots);
    }
    Native.enterPhase(phase, roots.toArray());
  }
}
