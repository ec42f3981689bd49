package scifs.jvm.runtime.mirror;

import scifs.jvm.runtime.heap.ServiceThread;
import scifs.jvm.runtime.monitor.Asleep;
import scifs.jvm.runtime.monitor.Handovers;
import scifs.jvm.runtime.monitor.SharedMonitors;
import scifs.jvm.runtime.monitor.ThreadContext;

/**
 * Exchanges changes with other JVMs from time to time. The memory model promises nothing to a
 * program that polls a plain field, but such programs rely on what real processors do.
 */
final class Housekeeper implements Runnable {
  private static final long PERIOD_NANOS_MIN = 10_000_000;
  private static final long PERIOD_NANOS_MAX = 3_000_000_000L;

  /**
   * The period is this many times what an exchange has taken, which bounds its share of the time.
   */
  private static final int PERIOD_PER_COST = 30;

  /** Finding the threads that never poll stops all threads briefly, so it is done less often. */
  private static final long POLL_PERIOD_NANOS = 1_000_000_000;

  private long lastPoll = System.nanoTime();
  private long nextExchange = lastPoll;

  private Housekeeper() {}

  static void start() {
    new ServiceThread("scifs-housekeeper", new Housekeeper()).start();
    while (SharedMonitors.jvmId() == 0) {
      Thread.yield();
    }
  }

  @Override
  public void run() {
    SharedMonitors.representJvm();
    ThreadContext context = ThreadContext.of(Thread.currentThread());
    context.isPassive = true;
    while (true) {
      Thread.interrupted();
      Asleep.parkInJvm(context, false, PERIOD_NANOS_MIN);
      try {
        Pressure.measure();
        Eviction.evictIfRefreshesCostMore();
        exchangeIfDue();
        // A publication under the heap's lock starts no helper, and there may be no later one.
        Handovers.startHelpers();
      } catch (OutOfMemoryError e) {
        // The program gets this error too, and may recover from it.
      }
    }
  }

  private void exchangeIfDue() {
    long now = System.nanoTime();
    if (now - nextExchange < 0) {
      return;
    }
    boolean isDue = Publication.isDue();
    if (now - lastPoll > (isDue ? POLL_PERIOD_NANOS : PERIOD_NANOS_MAX)) {
      lastPoll = now;
      Publication.settle();
    } else if (isDue && Peers.exist() && Changes.mayBeUnpublished()) {
      Publication.attemptPortion();
    }
    Coherence.catchUp();
    nextExchange = now + Math.min(PERIOD_NANOS_MAX, PERIOD_PER_COST * (System.nanoTime() - now));
  }
}
