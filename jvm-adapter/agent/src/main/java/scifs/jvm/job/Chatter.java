package scifs.jvm.job;

import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import jdk.internal.misc.Unsafe;
import scifs.jvm.patch.OnEntry;
import scifs.jvm.runtime.heap.ServiceThread;
import scifs.jvm.runtime.monitor.Activity;
import scifs.jvm.runtime.monitor.ThreadContext;

/**
 * Watches this JVM's threads for chatter, and reports its findings to the {@link Verdicts} of rank
 * 0. A job without chatter sends no reports.
 */
public final class Chatter implements Runnable {
  private static final long PERIOD_NANOS = 500_000_000;

  // The class's monitor guards these and the meters. Its holder never waits for another JVM.
  private static final Map<String, SiteMeter> SPREAD = new HashMap<>();
  private static final Map<String, SiteMeter> KEPT = new HashMap<>();
  private static final Map<Activity, SiteMeter> BY_THREAD = new HashMap<>();
  private static long periodStart = System.nanoTime();

  /** Some JVM has found chatter since this one's last period. */
  private static boolean hasJobChatter;

  /** The changed findings of a period, and whether there is chatter to tell the other JVMs of. */
  private static final class Period {
    final List<Verdicts.Report> reports = new ArrayList<>();
    boolean hasChatter;
  }

  private Chatter() {}

  /** The main thread calls this once it has joined the job. */
  static void start() {
    if (!Job.current().isLearning) {
      return;
    }
    if (Job.rank() == 0) {
      ThreadContext.ownActivity().identify();
      watch(Thread.currentThread(), Sites.MAIN, true);
    }
    new ServiceThread("scifs-placement", new Chatter()).start();
  }

  /** Precedes the start of a thread in this JVM. */
  static synchronized void watch(Thread thread, String site, boolean isKept) {
    Map<String, SiteMeter> meters = isKept ? KEPT : SPREAD;
    SiteMeter meter = meters.get(site);
    if (meter == null) {
      if (meters.size() >= Sites.COUNT_MAX) {
        meters.values().removeIf(old -> !old.hasThreads() && old.finding() == Finding.NONE);
      }
      meter = new SiteMeter(site, isKept);
      meters.put(site, meter);
    }
    Activity activity = ThreadContext.of(thread).activity;
    meter.add(activity);
    BY_THREAD.put(activity, meter);
  }

  /** The thread itself calls this. */
  static synchronized void onExit(Activity activity) {
    SiteMeter meter = BY_THREAD.remove(activity);
    if (meter != null) {
      activity.identify();
      meter.remove(activity);
    }
  }

  /**
   * Counts what would be an exchange in another JVM. Counting sleeps is not enough, because the
   * threads of a busy pool or pipeline rarely sleep, however small their tasks are.
   */
  @OnEntry({
    "java/util/concurrent/ArrayBlockingQueue.put",
    "java/util/concurrent/ArrayBlockingQueue.take",
    "java/util/concurrent/LinkedBlockingQueue.put",
    "java/util/concurrent/LinkedBlockingQueue.take"
  })
  public static void countHandover() {
    if (Job.isActive()) {
      ThreadContext.ownActivity().countHandover();
    }
  }

  @Override
  public void run() {
    while (true) {
      Thread.interrupted();
      Unsafe.getUnsafe().park(false, PERIOD_NANOS);
      try {
        report(endPeriod());
      } catch (OutOfMemoryError e) {
        // The program gets this error too, and may recover from it.
      }
    }
  }

  /** Rank 0 calls this when the job ends, so that the last period counts too. */
  static void finish() {
    if (Job.current().isLearning) {
      for (Verdicts.Report report : endPeriod().reports) {
        Verdicts.accept(report);
      }
      Verdicts.finish();
    }
  }

  private static synchronized Period endPeriod() {
    Period period = new Period();
    long now = System.nanoTime();
    // A few exchanges in a period that has been cut short are not a high rate.
    long nanos = Math.max(PERIOD_NANOS, now - periodStart);
    for (Map<String, SiteMeter> meters : List.of(SPREAD, KEPT)) {
      for (SiteMeter meter : meters.values()) {
        Finding before = meter.finding();
        period.hasChatter |= meter.endPeriod(nanos, hasJobChatter);
        if (meter.finding() != before) {
          period.reports.add(new Verdicts.Report(meter.site, before, meter.finding()));
        }
      }
    }
    periodStart = now;
    hasJobChatter = false;
    return period;
  }

  private static void report(Period period) {
    for (Verdicts.Report report : period.reports) {
      Job.first().call(() -> Verdicts.accept(report));
    }
    if (period.hasChatter) {
      for (Node node : Job.current().nodes) {
        node.post(Chatter::noteJobChatter);
      }
    }
    if (Job.rank() == 0) {
      Verdicts.announce();
    }
  }

  private static synchronized Void noteJobChatter() {
    hasJobChatter = true;
    return null;
  }
}
