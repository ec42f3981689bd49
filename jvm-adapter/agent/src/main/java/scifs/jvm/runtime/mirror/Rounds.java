package scifs.jvm.runtime.mirror;

import scifs.jvm.runtime.StackRoom;
import scifs.jvm.runtime.heap.Longs;
import scifs.jvm.runtime.monitor.Parker;
import scifs.jvm.runtime.monitor.ThreadContext;
import scifs.jvm.runtime.monitor.ThreadFields;

/**
 * Lets the threads of a JVM share their requests to the other JVMs, as when all workers of a pool
 * sleep. One thread at a time runs a <em>round</em>, which serves every thread that has arrived
 * before it began. The number of requests thus does not grow with the number of threads.
 */
class Rounds {
  /** The requests of one round. */
  interface Round {
    /** Returns false if it has given up, so that another thread must try again. */
    boolean run(long demand);
  }

  /** An interrupt does not end a pause, so a thread looks for one this often. */
  private static final long PAUSE_NANOS_MAX = 50_000_000;

  private long begun;
  private long completed;
  private boolean isRunning;

  /** The largest demand of the threads that wait for the next round. */
  private long nextDemand;

  /** The threads to wake when the running round ends, as {@link #self} names them. */
  private Longs waiters = new Longs();

  /**
   * Returns true once a round has completed that began after this call, with at least this demand.
   * It returns false if its own round gives up, if the time passes, or if the thread is
   * interrupted.
   */
  final boolean join(long demand, long nanos, Round round) {
    // A stack overflow must not keep the round from ending.
    StackRoom.checkForMonitor();
    long self = self();
    long start = System.nanoTime();
    long needed = arrive(demand);
    long ownDemand;
    while (true) {
      long remaining = nanos - (System.nanoTime() - start);
      synchronized (this) {
        if (completed >= needed) {
          return true;
        } else if (!isRunning) {
          ownDemand = begin();
          break;
        } else if (remaining <= 0 || isInterrupted()) {
          return false;
        } else if (!waiters.contains(self)) {
          waiters.add(self);
        }
      }
      pause(Math.min(remaining, PAUSE_NANOS_MAX));
    }
    boolean isComplete = false;
    try {
      isComplete = round.run(ownDemand);
      return isComplete;
    } finally {
      for (long waiter : end(ownDemand, isComplete)) {
        wake(waiter);
      }
    }
  }

  /** Returns the number of the first round that can serve the caller. */
  private synchronized long arrive(long demand) {
    nextDemand = Math.max(nextDemand, demand);
    return begun + 1;
  }

  /** Returns the demand of the new round. Requires this object's monitor. */
  private long begin() {
    isRunning = true;
    begun++;
    long demand = nextDemand;
    nextDemand = 0;
    return demand;
  }

  /** Returns the threads to wake. */
  private synchronized long[] end(long demand, boolean isComplete) {
    if (isComplete) {
      completed = begun;
    } else {
      nextDemand = Math.max(nextDemand, demand);
    }
    isRunning = false;
    long[] woken = waiters.toArray();
    waiters = new Longs();
    return woken;
  }

  // The unit test overrides the following methods, which need a heap. The application could notice
  // Object.wait in their place, because that clears the thread's interrupt status for a moment.

  long self() {
    return ThreadContext.of(Thread.currentThread()).page();
  }

  boolean isInterrupted() {
    return ThreadFields.isInterrupted(Thread.currentThread());
  }

  void pause(long nanos) {
    Requests.pause(nanos);
  }

  void wake(long waiter) {
    Parker.answer(waiter, 0);
  }
}
