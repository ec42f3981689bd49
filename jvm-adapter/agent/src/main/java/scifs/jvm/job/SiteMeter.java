package scifs.jvm.job;

import java.util.HashMap;
import java.util.Map;
import scifs.jvm.runtime.Native;
import scifs.jvm.runtime.monitor.Activity;

/** Adds up what the threads of one site do in this JVM, and says what that means. */
final class SiteMeter {
  /** Fewer exchanges than this cost little, however little work there is between them. */
  private static final long EXCHANGES_PER_SECOND_MIN = 40;

  /**
   * Chatty threads use less CPU time than this per exchange. That includes the adapter's own time:
   * a stage of a pipeline uses 0.5 ms, and a worker of MALLET, which exchanges much data, over 10.
   */
  private static final long CHATTY_NANOS_PER_EXCHANGE = 1_200_000;

  /**
   * Threads that use little of a processor lose little on rank 0, so they get this higher limit.
   * The workers of Jetty use a sixth of one, and up to 2 ms per exchange.
   */
  private static final long LIGHT_NANOS_PER_EXCHANGE = 2_500_000;

  /** Such threads use a processor for less than one part in this many. */
  private static final int LIGHT_DIVISOR = 4;

  /** Chatter must last for this many periods. Starting a pool and its first tasks takes fewer. */
  private static final int CHATTY_PERIODS = 4;

  /** Threads that use more CPU time than this per exchange or hand-over gain from other JVMs. */
  private static final long COMPUTING_NANOS_PER_EXCHANGE = 3_000_000;

  /** Any threads may use this much CPU time to warm up. */
  private static final long WARM_UP_NANOS = 400_000_000;

  /** Idle threads use a processor for less than one part in this many. */
  private static final int IDLE_DIVISOR = 50;

  /** Threads of a site that is younger than this may not have reached their work yet. */
  private static final long IDLE_AGE_NANOS_MIN = 1_500_000_000;

  /** What threads have done. Hand-overs include sleeps, and are only counted for kept threads. */
  private record Usage(long cpuNanos, long exchanges, long fetches, long handovers) {
    static final Usage NONE = new Usage(0, 0, 0, 0);

    Usage plus(Usage other) {
      return new Usage(
          cpuNanos + other.cpuNanos,
          exchanges + other.exchanges,
          fetches + other.fetches,
          handovers + other.handovers);
    }

    Usage minus(Usage other) {
      return new Usage(
          cpuNanos - other.cpuNanos,
          exchanges - other.exchanges,
          fetches - other.fetches,
          handovers - other.handovers);
    }

    boolean isComputing() {
      long events = exchanges + fetches + handovers;
      return cpuNanos > WARM_UP_NANOS + COMPUTING_NANOS_PER_EXCHANGE * events;
    }
  }

  final String site;

  /** The threads are on rank 0 whatever the balance, so few of their hand-overs are exchanges. */
  private final boolean isKept;

  private final long createdAt = System.nanoTime();

  /** The live threads, each with the part of its usage that is in the total. */
  private final Map<Activity, Usage> threads = new HashMap<>();

  private Usage total = Usage.NONE;
  private Usage beforePeriod = Usage.NONE;
  private Usage beforeChatter = Usage.NONE;
  private int chattyPeriods;
  private Finding finding = Finding.NONE;

  SiteMeter(String site, boolean isKept) {
    this.site = site;
    this.isKept = isKept;
  }

  void add(Activity thread) {
    threads.put(thread, Usage.NONE);
  }

  /** The thread must still be running. */
  void remove(Activity thread) {
    measure(thread);
    threads.remove(thread);
  }

  boolean hasThreads() {
    return !threads.isEmpty();
  }

  Finding finding() {
    return finding;
  }

  private void measure(Activity thread) {
    int id = thread.kernelId;
    if (id != 0) {
      long handovers = isKept ? thread.handovers + Native.threadSleeps(id) : 0;
      Usage usage =
          new Usage(Native.threadCpuNanos(id), thread.exchanges, thread.fetches, handovers);
      total = total.plus(usage.minus(threads.put(thread, usage)));
    }
  }

  /**
   * Ends a period of this length, and updates the finding. Returns true after every few periods of
   * chatter.
   */
  boolean endPeriod(long nanos, boolean hasJobChatter) {
    for (Activity thread : threads.keySet()) {
      measure(thread);
    }
    Usage period = total.minus(beforePeriod);
    beforePeriod = total;
    // A fetch takes about one exchange. It happens only once, so that is starting and not chatter.
    long exchanges = period.exchanges - period.fetches;
    boolean isLight = period.cpuNanos < nanos / LIGHT_DIVISOR;
    long limit = isLight ? LIGHT_NANOS_PER_EXCHANGE : CHATTY_NANOS_PER_EXCHANGE;
    // Only busy periods count against chatter, so that bursts of it add up.
    if (period.cpuNanos < limit * exchanges) {
      boolean isFrequent = exchanges * 1_000_000_000 >= EXCHANGES_PER_SECOND_MIN * nanos;
      chattyPeriods += isFrequent ? 1 : 0;
    } else if (!isLight) {
      chattyPeriods = Math.max(0, chattyPeriods - 1);
    }
    if (chattyPeriods == CHATTY_PERIODS) {
      chattyPeriods = 0;
      beforeChatter = finding == Finding.CHATTY ? beforeChatter : total;
      finding = Finding.CHATTY;
      return true;
    }
    finding = reconsider(hasJobChatter);
    return false;
  }

  private Finding reconsider(boolean hasJobChatter) {
    if (finding == Finding.CHATTY && !total.minus(beforeChatter).isComputing()) {
      return Finding.CHATTY;
    } else if (isKept) {
      return total.isComputing() ? Finding.COMPUTING : Finding.NONE;
    }
    boolean isIdle = (hasJobChatter || finding == Finding.IDLE) && isIdle();
    return isIdle ? Finding.IDLE : Finding.NONE;
  }

  private boolean isIdle() {
    for (Activity thread : threads.keySet()) {
      // Such a thread has never waited, and its CPU time is unknown.
      if (thread.kernelId == 0) {
        return false;
      }
    }
    long age = System.nanoTime() - createdAt;
    return age > IDLE_AGE_NANOS_MIN && total.cpuNanos < WARM_UP_NANOS + age / IDLE_DIVISOR;
  }
}
