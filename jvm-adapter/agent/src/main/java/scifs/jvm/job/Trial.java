package scifs.jvm.job;

import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import jdk.internal.misc.Unsafe;
import scifs.jvm.runtime.Native;
import scifs.jvm.runtime.heap.ServiceThread;
import scifs.jvm.runtime.mirror.Sleeps;
import scifs.jvm.runtime.monitor.ThreadContext;

/**
 * Finds out whether the threads of a site mostly call native code, before any of them leaves rank
 * 0. The workers of sqlite-jdbc would be a hundred times slower elsewhere, and cannot come back.
 *
 * <p>The site's first thread runs on rank 0 as a <em>scout</em>. The others do not start until it
 * has made many native calls, has computed for a while, or waits. Java does not say how soon a new
 * thread runs, but some programs assume that it has begun after a short sleep. Such a sleep
 * therefore ends the trial.
 */
final class Trial implements Runnable {
  private static final long PERIOD_NANOS = 50_000_000;

  /** Forwarding this many calls would take several seconds. */
  private static final long CALLS_MIN = 5000;

  /** A library may take this much CPU time to unpack and load itself. */
  private static final long CPU_NANOS_MAX = 1_000_000_000;

  /** A scout that uses less CPU time than this is idle, even if it polls a queue. */
  private static final long IDLE_NANOS_PER_PERIOD = PERIOD_NANOS / 20;

  /** A scout that is idle for this many periods may be waiting for the other threads. */
  private static final int IDLE_PERIODS_MAX = 4;

  /** This ends the trial of a scout that is neither idle nor gets far. */
  private static final int PERIODS_MAX = 100;

  /** Each site has at most one trial. The class's monitor guards this and the lists of starts. */
  private static final Map<String, Trial> BY_SITE = new HashMap<>();

  /** The number of scouts that have not exited, which the class's monitor guards too. */
  private static int liveScouts;

  /** The start of a thread, which either stays on rank 0 or goes to its usual rank. */
  interface Start {
    void run(boolean isKept);
  }

  private final String site;

  /** Null once the trial has ended, so that the thread and its class loader can be collected. */
  private ThreadContext scout;

  /** Null once the trial has ended. */
  private List<Start> postponed = new ArrayList<>();

  private boolean isKept;

  private Trial(String site, Thread scout) {
    this.site = site;
    this.scout = ThreadContext.of(scout);
  }

  /**
   * Returns true if a trial has begun, in which case the thread must start on rank 0, and {@link
   * #afterExitOfScout} must follow.
   */
  static boolean beginIfDue(String site, Thread thread) {
    if (Job.rank() > 0 || !NativeLibraries.mayBeUsed()) {
      return false;
    }
    Trial trial = new Trial(site, thread);
    synchronized (Trial.class) {
      // Some programs have a site for each thread, and must still use the other machines.
      boolean hasRoom = liveScouts < Processors.own() && BY_SITE.size() < Sites.COUNT_MAX;
      if (!hasRoom || BY_SITE.containsKey(site)) {
        return false;
      }
      new ServiceThread("scifs-trial", trial).start();
      BY_SITE.put(site, trial);
      liveScouts++;
    }
    return true;
  }

  static synchronized void afterExitOfScout() {
    liveScouts--;
  }

  /** Returns null unless the site's trial is running. */
  static synchronized Trial running(String site) {
    Trial trial = BY_SITE.get(site);
    return trial != null && trial.postponed != null ? trial : null;
  }

  /** Starts another thread of the site once this trial has ended. */
  void startAfterwards(Start start) {
    synchronized (Trial.class) {
      if (postponed != null) {
        postponed.add(start);
        return;
      }
    }
    start.run(isKept);
  }

  @Override
  public void run() {
    boolean isChatty = watchScout();
    scout = null;
    if (isChatty) {
      Verdicts.accept(new Verdicts.Report(site, Finding.NONE, Finding.CHATTY));
    }
    List<Start> starts;
    synchronized (Trial.class) {
      starts = postponed;
      postponed = null;
      isKept = isChatty;
    }
    for (Start start : starts) {
      start.run(isChatty);
    }
  }

  /** Returns whether the scout would spend most of its time on forwarded calls in another JVM. */
  private boolean watchScout() {
    long previousNanos = 0;
    int idlePeriods = 0;
    for (int period = 0; period < PERIODS_MAX && idlePeriods < IDLE_PERIODS_MAX; period++) {
      Unsafe.getUnsafe().park(false, PERIOD_NANOS);
      if (scout.activity.nativeCalls >= CALLS_MIN) {
        return true;
      } else if (scout.hasExited || Sleeps.isWaitingForThreads()) {
        return false;
      }
      // A thread that has not called the adapter yet is probably running its own code. Its time is
      // negative while the adapter rewrites a class for it.
      int kernelId = scout.activity.kernelId;
      long nanos = kernelId == 0 ? scout.progress.ageNanos() : scout.progress.ownNanos();
      if (nanos > CPU_NANOS_MAX) {
        return false;
      }
      boolean hasRested = nanos >= 0 && nanos - previousNanos < IDLE_NANOS_PER_PERIOD;
      idlePeriods = hasRested && Native.isBlockedInSystemCall(kernelId) ? idlePeriods + 1 : 0;
      previousNanos = Math.max(previousNanos, nanos);
    }
    return false;
  }
}
