package scifs.jvm.runtime.monitor;

import static scifs.jvm.runtime.heap.Heap.U;

import java.util.concurrent.TimeUnit;
import jdk.internal.vm.annotation.ForceInline;
import scifs.jvm.runtime.heap.Lane;

/** The state that this JVM keeps for a thread that runs in it. */
public final class ThreadContext {
  /** The thread's shared monitors, most recent first. */
  Hold holds;

  /** The number of those that were locked before their object was shared. */
  int adopted;

  /** The value by which the thread owns mutexes, or zero if it has not needed one. */
  long id;

  /** Set while the thread blocks in the adapter, where the JVM considers it runnable. */
  volatile Thread.State blockedState;

  /** Changes only under this object's monitor. Zero before the first use and after the exit. */
  private volatile long page;

  /** The thread has ended, or will without running any more of the application's code. */
  public volatile boolean hasExited;

  /** The job must not end before this thread does. */
  public volatile boolean isCounted;

  /** The node on which the thread's next start must run it, or -1. */
  public volatile int requestedNode = -1;

  /** The node for the thread if it is free to run on any, or -1. */
  public volatile int preferredNode = -1;

  private ThreadContext() {}

  public static ThreadContext of(Thread thread) {
    ThreadContext context = find(thread);
    if (context == null) {
      ThreadFields.setContextIfAbsent(thread, new ThreadContext());
      context = find(thread);
    }
    return context;
  }

  /** Returns null if the thread has no context. */
  @ForceInline
  public static ThreadContext find(Thread thread) {
    return (ThreadContext) ThreadFields.contextOf(thread);
  }

  /** Returns the thread's page for {@link Parker}. */
  public long page() {
    long known = page;
    if (known != 0) {
      return known;
    }
    // Allocating may wait for a collection, which must not happen under the monitor.
    long allocated = Parker.allocate();
    synchronized (this) {
      if (page == 0) {
        page = allocated;
      } else {
        Parker.release(allocated);
      }
      return page;
    }
  }

  /** Returns the thread's state if it is blocked in the adapter, or null. */
  public Thread.State blockedState() {
    return blockedState;
  }

  /** Parks the current thread, with the arguments of {@code Unsafe.park}. */
  public void park(boolean isAbsolute, long time) {
    long nanos = time;
    if (isAbsolute) {
      nanos = TimeUnit.MILLISECONDS.toNanos(time - System.currentTimeMillis());
    }
    boolean isForever = !isAbsolute && time == 0;
    boolean hasExpired = !isForever && nanos <= 0;
    long word = page() + Parker.PERMIT;
    if (hasExpired || ThreadFields.isInterrupted(Thread.currentThread())) {
      // Like the JVM, consume the permit even without sleeping.
      U.putIntVolatile(null, word, 0);
      return;
    }
    blockedState = isForever ? Thread.State.WAITING : Thread.State.TIMED_WAITING;
    Parker.await(word, isForever ? Long.MAX_VALUE : nanos);
    blockedState = null;
  }

  /**
   * Ends any wait of the thread, whose interrupt status has been set. The first signal may let the
   * thread exit, so the lock keeps it from releasing its page to another thread before the second.
   */
  public synchronized void wake() {
    if (page != 0) {
      Parker.signal(page, Parker.PERMIT);
      Parker.signal(page, Parker.NOTIFICATION);
    }
  }

  /** A promotion of the thread either completes before this, or finds it terminated. */
  public void markExited() {
    Lane.runExclusively(() -> hasExited = true);
  }

  /** Gives up the page of a thread that is exiting. */
  public synchronized void release() {
    if (page != 0) {
      Parker.release(page);
      page = 0;
    }
  }
}
