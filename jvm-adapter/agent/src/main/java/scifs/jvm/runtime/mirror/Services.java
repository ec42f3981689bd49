package scifs.jvm.runtime.mirror;

import static scifs.jvm.runtime.heap.Heap.U;

/** Starts and stops this package's threads. */
public final class Services {
  private Services() {}

  /** Must be called before the first object is shared. */
  public static void start(int rank, int size, boolean hasLastingHeap) {
    Peers.initialize(rank, size, hasLastingHeap);
    if (hasLastingHeap) {
      Demand.wantAll();
    }
    // Later, reading a system property could itself need a mirror.
    U.ensureClassInitialized(Materializer.class);
    U.ensureClassInitialized(Pressure.class);
    U.ensureClassInitialized(FreshPages.class);
    U.ensureClassInitialized(Overflows.class);
    Coherence.initialize();
    Changes.initialize();
    ChangeLog.open(size);
    Refreshes.skipTo(ChangeLog.tail());
    Housekeeper.start();
    Collector.start();
    if (Peers.answering() > 0) {
      Publisher.start();
    }
  }

  /** Lets the other JVMs see everything before this one exits. */
  public static void stop() {
    if (Peers.exist()) {
      Publication.attempt();
    }
    if (Peers.answering() > 0) {
      Publisher.stop();
    }
  }
}
