package scifs.jvm.runtime.monitor;

import static scifs.jvm.runtime.heap.Heap.U;

import java.util.ArrayList;
import java.util.List;
import java.util.function.Predicate;
import jdk.internal.vm.annotation.ForceInline;
import scifs.jvm.runtime.Native;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.heap.Longs;
import scifs.jvm.runtime.object.Jdk;
import scifs.jvm.runtime.type.ClassPool;

/** The state that this JVM keeps for a thread that runs in it. */
public final class ThreadContext {
  static final long UNREGISTERED = -1;

  /** Holds state, which this class must not have while the JVM starts. */
  private static final class Offsets {
    static final long IDLE_EPOCH = Jdk.offset(ThreadContext.class, "idleEpoch");
  }

  public final Thread thread;

  public final Activity activity = new Activity();
  public final Progress progress = new Progress(activity);

  /** The epoch in which the thread has last polled. */
  volatile long epoch = UNREGISTERED;

  /** The latest epoch in which the thread is known to have been in a native method. */
  volatile long idleEpoch;

  /** The thread belongs to the adapter, and never stores to an object that may become shared. */
  public volatile boolean isPassive;

  /** The thread is between {@link Epochs#open} and {@link Epochs#close}. */
  boolean isBusy;

  /** The object on whose JVM's monitor the thread waits, or null. That monitor guards this. */
  Object waitsOn;

  /** A handover has moved the waiting thread into the wait set of the shared monitor. */
  boolean isMoved;

  /** The thread's shared monitors, most recent first. */
  Hold holds;

  /** Is reused if the thread locks the same object again. Any thread may set it to null. */
  Hold latestHold;

  /** Asks the caller of a proxy whether it holds a monitor, or is null. */
  Predicate<Object> lender;

  /** The addresses of the monitors for which it has said so during this call. */
  Longs lent;

  /** The worker of a stand-in, or null. */
  public Holder holder;

  /** The classes whose initializers the thread is running for the job. */
  public final List<ClassPool.Entry> initializers = new ArrayList<>();

  /** The addresses of such entries of the threads that are waiting for this one in other JVMs. */
  public long[] initializersOfCaller = new long[0];

  /** The number of its monitors that were locked before their object was shared. */
  int adopted;

  /** The value by which the thread owns mutexes, or zero if it has not needed one. */
  private long id;

  /** Set while the thread blocks in the adapter, where the JVM considers it runnable. */
  volatile Thread.State blockedState;

  /** Changes only under this object's monitor. Zero before the first use and after the exit. */
  private volatile long page;

  /** The thread has ended, or will without running any more of the application's code. */
  public volatile boolean hasExited;

  /** The thread has been started without being shared. The heap's lock guards this. */
  public boolean isStarting;

  /** The thread has released a shared object, or woken a shared thread, since it has last slept. */
  public boolean mayHaveHandedOver;

  /** The thread's sleep is over, but it waits for other threads and their changes. */
  public volatile boolean isOversleeping;

  /** When the thread has started its latest sleep. */
  public long sleepStart;

  /** The number of threads and tasks that its JVM had delayed when its latest sleep ended. */
  public long delaysAtLastSleep;

  /** The thread's role as the worker of a pool or as the stand-in of one, or null. */
  public volatile Object role;

  /** The thread is running a task or a part of a parallel stream, so nested ones do not count. */
  public boolean isInTask;

  /** What watches the stores of a stand-in's current task, or null. */
  public Object footprint;

  /** The thread keeps the application's thread-local variables apart from the JDK's. */
  public boolean hasTravelled;

  /** The page with the thread's permit if that is not its own, because it is a stand-in. */
  public long pageOfWorker;

  /** The stand-in for which this thread is serving a request from the worker's JVM, or null. */
  public Thread addressee;

  /** The thread runs the application's main method. */
  public boolean isMain;

  /** The job must not end before this thread does. */
  public volatile boolean isCounted;

  /** The node on which the thread's next start must run it, or -1. */
  public volatile int requestedNode = -1;

  /** The node for the thread if it is free to run on any, or -1. */
  public volatile int preferredNode = -1;

  /** The rank in which this JVM is starting the thread, or -1. */
  public volatile int chosenRank = -1;

  private ThreadContext(Thread thread) {
    this.thread = thread;
  }

  public static ThreadContext of(Thread thread) {
    ThreadContext context = find(thread);
    if (context == null) {
      ThreadFields.setContextIfAbsent(thread, new ThreadContext(thread));
      context = find(thread);
    }
    return context;
  }

  public static Activity ownActivity() {
    return of(Thread.currentThread()).activity;
  }

  /** Begins a stall of the current thread. */
  public static Progress beginStall() {
    Progress progress = of(Thread.currentThread()).progress;
    progress.beginStall();
    return progress;
  }

  /** Returns null if the thread has no context. */
  @ForceInline
  public static ThreadContext find(Thread thread) {
    return (ThreadContext) ThreadFields.contextOf(thread);
  }

  @ForceInline
  static ThreadContext findOwn() {
    return (ThreadContext) ThreadFields.ownContext();
  }

  /** Only the thread itself may call this. */
  long id() {
    if (id == 0) {
      id = Native.threadId();
    }
    return id;
  }

  /** Returns an epoch up to which the thread has reported its lag. */
  long safeEpoch() {
    return Math.max(epoch, idleEpoch);
  }

  void replaceIdleEpoch(long expected, long replacement) {
    U.compareAndSetLong(this, Offsets.IDLE_EPOCH, expected, replacement);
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

  /** Returns the page with the permit of {@code LockSupport}. */
  long permitPage() {
    return pageOfWorker != 0 ? pageOfWorker : page();
  }

  /** Returns the thread's state if it is blocked in the adapter, or null. */
  public Thread.State blockedState() {
    return blockedState;
  }

  public boolean isSleeping() {
    return isOversleeping || ThreadFields.isSleeping(thread);
  }

  /** Returns whether the thread waits or parks, in the adapter or in the JVM. */
  public boolean isWaiting() {
    Thread.State state = blockedState;
    return state != null ? state != Thread.State.BLOCKED : ThreadFields.isWaiting(thread);
  }

  /**
   * Ends any wait of the thread, whose interrupt status has been set. The first signal may let the
   * thread exit, so the lock keeps it from releasing its page to another thread before the last.
   */
  public synchronized void wake() {
    if (page != 0) {
      Parker.signal(permitPage(), Parker.PERMIT);
      Parker.signal(page, Parker.NOTIFICATION);
      Parker.wake(page);
    }
  }

  /** A promotion of the thread either completes before this, or finds it terminated. */
  public void markExited() {
    synchronized (Heap.LOCK) {
      hasExited = true;
    }
  }

  /** Gives up the page of a thread that is exiting. */
  public synchronized void release() {
    if (page != 0) {
      Parker.release(page);
      page = 0;
    }
  }
}
