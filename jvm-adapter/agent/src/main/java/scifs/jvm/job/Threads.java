package scifs.jvm.job;

import java.util.concurrent.locks.LockSupport;
import jdk.internal.misc.Unsafe;
import scifs.jvm.job.ThreadState.Phase;
import scifs.jvm.patch.Bridge;
import scifs.jvm.patch.Intercept;
import scifs.jvm.patch.OnEntry;
import scifs.jvm.patch.OnReturn;
import scifs.jvm.patch.Redirect;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.heap.ServiceThread;
import scifs.jvm.runtime.mirror.Latecomers;
import scifs.jvm.runtime.mirror.Promotion;
import scifs.jvm.runtime.monitor.Asleep;
import scifs.jvm.runtime.monitor.Epochs;
import scifs.jvm.runtime.monitor.Parker;
import scifs.jvm.runtime.monitor.Progress;
import scifs.jvm.runtime.monitor.ThreadContext;
import scifs.jvm.runtime.monitor.ThreadFields;
import scifs.jvm.runtime.monitor.Waiting;
import scifs.jvm.runtime.object.Jdk;
import scifs.jvm.runtime.object.Marks;
import scifs.jvm.runtime.symbol.Symbols;
import scifs.jvm.runtime.type.Customization;

/** Starts, stops, interrupts and parks threads across JVMs. */
public final class Threads {
  /** Above the IDs of the threads with which any JVM starts. */
  private static final long FIRST_ID = 64;

  private static ThreadGroup mainGroup;

  private Threads() {}

  static void initialize(int rank) {
    ThreadInternals.setNextId(((long) rank << 32) + FIRST_ID);
    mainGroup = Thread.currentThread().getThreadGroup();
    Symbols.define("mainGroup", mainGroup, false);
    Symbols.define("systemGroup", mainGroup.getParent(), false);
    new Customization(Thread.class) {
      @Override
      public void beforePromotion(Object thread) {
        if (stateOf((Thread) thread) == null) {
          giveState((Thread) thread);
        }
      }

      @Override
      public void afterMaterialization(Object mirror) {
        Thread thread = (Thread) mirror;
        ThreadState state = stateOf(thread);
        Jdk.copyFields(new Thread(mainGroup, null, state.name, 0, false), thread, Thread.class);
        ThreadInternals.configure(thread, state);
      }
    }.install();
  }

  static ThreadGroup mainGroup() {
    return mainGroup;
  }

  static ThreadState stateOf(Thread thread) {
    return (ThreadState) ThreadFields.stateOf(thread);
  }

  private static void giveState(Thread thread) {
    ThreadState state = capture(thread);
    ThreadFields.setState(thread, state);
    if (state.phase == Phase.RUNNING) {
      // The thread may have a permit in the JVM's parker, or be parked there. It must find its
      // state when it wakes up, or it would park there again.
      Parker.unpark(state.page);
      Unsafe.getUnsafe().unpark(thread);
    }
  }

  private static ThreadState capture(Thread thread) {
    ThreadState state = new ThreadState();
    state.name = thread.getName();
    state.priority = thread.getPriority();
    state.isDaemon = thread.isDaemon();
    state.id = ThreadInternals.id(thread);
    state.stackSize = ThreadInternals.stackSize(thread);
    state.handler =
        (Thread.UncaughtExceptionHandler) Jdk.get(thread, Thread.class, "uncaughtExceptionHandler");
    state.contextLoader = (ClassLoader) Jdk.get(thread, Thread.class, "contextClassLoader");
    state.group = Placement.hasCustomGroup(thread) ? thread.getThreadGroup() : null;
    Thread.State status = ThreadInternals.state(thread);
    ThreadContext context = ThreadContext.of(thread);
    if (status == Thread.State.NEW && !context.isStarting) {
      state.task = ThreadInternals.task(thread);
      state.inherited = Variables.inheritable(thread);
      state.subject = ThreadInternals.subject(thread);
      state.isInterrupted = ThreadFields.isInterrupted(thread);
    } else if (status == Thread.State.TERMINATED || context.hasExited) {
      state.phase = Phase.TERMINATED;
    } else {
      state.phase = Phase.RUNNING;
      state.node = Job.here();
      state.page = context.page();
    }
    return state;
  }

  /** Counts the main thread as one of the job's. */
  static void count(Thread main) {
    Promotion.share(main);
    ThreadState state = stateOf(main);
    Job.current().threads.add(main, state.id, false);
    ThreadContext.of(main).isCounted = true;
    ThreadContext.of(main).isMain = true;
    Unsafe.getUnsafe().putIntVolatile(null, state.page, 0);
  }

  @Redirect("java/lang/Thread.start0")
  public static void start(Thread thread) {
    if (!Job.isActive()) {
      startNatively(thread);
      return;
    }
    // Starting a thread is a release.
    Epochs.poll();
    ThreadContext context = ThreadContext.of(thread);
    if (Worker.enlist(thread) && startsUnshared(thread)) {
      startWorker(thread);
      return;
    }
    Placement.Seat seat = Placement.choose(thread);
    if (seat == null && !startsUnshared(thread)) {
      seat = Placement.choose(thread);
    }
    if (seat == null) {
      context.isCounted = Job.rank() > 0 && !thread.isDaemon();
      if (context.isCounted) {
        Job.current().threads.add(null, 0, false);
      }
      startHere(thread);
      return;
    }
    context.chosenRank = seat.rank();
    Promotion.share(thread);
    ThreadState state = stateOf(thread);
    // The caller holds the thread's monitor.
    if (state.phase != Phase.NEW) {
      seat.release();
      throw new IllegalThreadStateException();
    }
    // Only a shared group looks for its threads in other JVMs.
    Promotion.share(state.group);
    state.seat = seat;
    Job.current().threads.add(thread, state.id, state.isDaemon);
    state.node = Job.node(seat.rank());
    state.phase = Phase.STARTING;
    if (state.node.isHere()) {
      launch(thread);
      return;
    }
    Latecomers.beginDelay();
    ThreadInternals.forget(thread);
    state.node.post(() -> launchLatecomer(thread));
  }

  /** The worker is shared only if another JVM needs it, because it parks faster until then. */
  private static void startWorker(Thread thread) {
    ThreadContext.of(thread).isCounted = true;
    Job.current().threads.add(thread, ThreadInternals.id(thread), thread.isDaemon());
    try {
      startHere(thread);
    } catch (Error e) {
      Job.current().threads.remove(ThreadInternals.id(thread), thread.isDaemon());
      throw e;
    }
  }

  /**
   * Returns false if another thread has just shared this one. Otherwise that counts it as running.
   */
  private static boolean startsUnshared(Thread thread) {
    synchronized (Heap.LOCK) {
      ThreadContext.of(thread).isStarting = stateOf(thread) == null;
      return stateOf(thread) == null;
    }
  }

  static void startHere(Thread thread) {
    Epochs.register(ThreadContext.of(thread));
    try {
      startNatively(thread);
    } catch (Error e) {
      Epochs.unregister(ThreadContext.of(thread));
      throw e;
    }
  }

  @Bridge("java/lang/Thread.start0")
  private static native void startNatively(Thread thread);

  private static Void launchLatecomer(Thread thread) {
    launch(thread);
    Latecomers.endDelay();
    return null;
  }

  /** Starts a shared thread in this JVM. */
  private static void launch(Thread thread) {
    ThreadState state = stateOf(thread);
    ThreadContext context = ThreadContext.of(thread);
    context.isCounted = true;
    ThreadInternals.configure(thread, state);
    Variables.setInheritable(thread, state.inherited);
    state.inherited = null;
    ThreadInternals.setSubject(thread, state.subject);
    state.subject = null;
    state.seat.beforeLaunch(thread);
    synchronized (state) {
      state.page = context.page();
      if (state.hasPermit) {
        Parker.unpark(state.page);
      }
      ThreadFields.setInterrupted(thread, state.isInterrupted);
      startHere(thread);
      state.phase = Phase.RUNNING;
    }
  }

  /** Loads the task only when it is needed, because that may have to wait for a class. */
  @OnEntry("java/lang/Thread.run")
  public static void loadTask(Thread thread) {
    ThreadState state = stateOf(thread);
    if (state != null) {
      ThreadContext.ownActivity().identify();
    }
    if (state != null && ThreadInternals.task(thread) == null) {
      ThreadInternals.setTask(thread, state.task);
    }
  }

  @OnReturn("java/lang/Thread.exit")
  public static void onExit(Thread thread) {
    if (!Job.isActive()) {
      return;
    }
    // The JVM would ignore any exception, and the job would wait for the thread for ever.
    try {
      finish(thread);
    } catch (OutOfMemoryError e) {
      throw Heap.fail("a thread cannot exit, because memory has run out; raise -Xmx or --heap");
    } catch (Throwable e) {
      throw ServiceThread.fail("a thread cannot exit", e);
    }
  }

  private static void finish(Thread thread) {
    ThreadContext context = ThreadContext.of(thread);
    context.markExited();
    Chatter.onExit(context.activity);
    // The end of a stand-in is not that of the thread for which it has stood.
    ThreadState state = context.role instanceof StandIn ? null : stateOf(thread);
    if (state != null && state.seat != null) {
      state.seat.release();
    }
    if (context.isCounted) {
      Job.current().threads.remove(ThreadInternals.id(thread), thread.isDaemon());
    }
    if (state != null) {
      synchronized (state) {
        state.isInterrupted = ThreadFields.isInterrupted(thread);
        state.task = null;
        state.page = 0;
        state.phase = Phase.TERMINATED;
      }
      synchronized (thread) {
        thread.notifyAll();
      }
    }
    context.release();
    Epochs.unregister(context);
  }

  public static boolean isShared(Thread thread) {
    return ThreadFields.stateOf(thread) != null;
  }

  /** Returns whether the thread is shared and its local object is not the running one. */
  public static boolean isElsewhere(Thread thread) {
    ThreadState state = thread == Thread.currentThread() ? null : stateOf(thread);
    return state != null && (state.phase != Phase.RUNNING || !runsHere(thread, state));
  }

  /** A stand-in counts only for itself, and for the requests that its worker's JVM passes on. */
  private static boolean runsHere(Thread thread, ThreadState state) {
    Thread current = Thread.currentThread();
    return thread == current
        || state.node.isHere()
        || ThreadContext.of(current).addressee == thread;
  }

  @Intercept(value = "java/lang/Thread.interrupt()", when = "isElsewhere")
  public static void interrupt(Thread thread) {
    ThreadState state = stateOf(thread);
    synchronized (state) {
      if (state.phase != Phase.RUNNING) {
        state.isInterrupted = true;
        return;
      }
    }
    state.node.call(() -> interruptHere(thread));
  }

  public static boolean runsElsewhere(Thread thread) {
    return isElsewhere(thread) && stateOf(thread).isAlive();
  }

  @Intercept(
      value = {"java/lang/Thread.suspend( before 23", "java/lang/Thread.resume( before 23"},
      when = "runsElsewhere")
  public static void refuse() {
    throw new UnsupportedOperationException("the thread runs in another JVM; interrupt it instead");
  }

  public static boolean isAnotherStartedThread(Thread thread) {
    return Job.isActive()
        && thread != Thread.currentThread()
        && (thread.isAlive() || ThreadContext.of(thread).hasExited);
  }

  /**
   * Refuses to stop a live thread, as JDK 20 does. The exception would arrive at any instruction of
   * the adapter, and could leave a shared monitor locked or a publication half done.
   */
  @Intercept(value = "java/lang/Thread.stop( before 20", when = "isAnotherStartedThread")
  public static void stop(Thread thread) {
    if (!ThreadContext.of(thread).hasExited) {
      throw new UnsupportedOperationException("SciFS cannot stop a thread; interrupt it instead");
    }
  }

  /** Bypasses a subclass's method, which has run in the caller's JVM. */
  static Void interruptHere(Thread thread) {
    ThreadInternals.interrupt(thread);
    return null;
  }

  @OnReturn("java/lang/Thread.interrupt()")
  public static void wake(Thread thread) {
    ThreadContext context = ThreadContext.find(thread);
    if (context != null) {
      context.wake();
    }
  }

  @Intercept(value = "java/lang/Thread.isInterrupted()", when = "isElsewhere")
  public static boolean isInterrupted(Thread thread) {
    ThreadState state = stateOf(thread);
    synchronized (state) {
      if (state.phase != Phase.RUNNING) {
        return state.isInterrupted;
      }
    }
    return state.node.call(() -> ThreadInternals.isInterrupted(thread));
  }

  @Intercept(
      value = {"java/lang/Thread.isAlive", "java/lang/Thread.alive since 19"},
      when = "isShared")
  public static boolean isAlive(Thread thread) {
    return stateOf(thread).isAlive();
  }

  @OnReturn({"java/lang/Thread.getState", "java/lang/Thread.threadState since 19"})
  public static Thread.State getState(Thread.State local, Thread thread) {
    ThreadState state = stateOf(thread);
    Phase phase = state == null ? Phase.RUNNING : state.phase;
    if (phase != Phase.RUNNING) {
      return phase == Phase.NEW
          ? Thread.State.NEW
          : phase == Phase.STARTING ? Thread.State.RUNNABLE : Thread.State.TERMINATED;
    } else if (state != null && !runsHere(thread, state)) {
      return state.node.call(() -> ThreadInternals.state(thread));
    }
    ThreadContext context = ThreadContext.find(thread);
    Thread.State blocked = context == null ? null : context.blockedState();
    return blocked != null
        ? blocked
        : state != null && local == Thread.State.NEW ? Thread.State.RUNNABLE : local;
  }

  public static boolean blocksElsewhere(Thread thread) {
    return thread != null && isElsewhere(thread) && stateOf(thread).phase == Phase.RUNNING;
  }

  @Intercept(value = "java/util/concurrent/locks/LockSupport.getBlocker", when = "blocksElsewhere")
  public static Object getBlocker(Thread thread) {
    return stateOf(thread).node.call(() -> LockSupport.getBlocker(thread));
  }

  @Redirect("jdk/internal/misc/Unsafe.park")
  public static void park(Unsafe unsafe, boolean isAbsolute, long time) {
    Thread current = Thread.currentThread();
    ThreadContext context = Marks.isActive() ? ThreadContext.of(current) : null;
    if (context == null || context.hasExited) {
      unsafe.park(isAbsolute, time);
    } else if (isShared(current)) {
      Waiting.park(context, isAbsolute, time);
    } else {
      Asleep.parkInJvm(context, isAbsolute, time);
    }
  }

  @Redirect("jdk/internal/misc/Unsafe.unpark")
  public static void unpark(Unsafe unsafe, Object target) {
    ThreadState state = target instanceof Thread thread ? stateOf(thread) : null;
    if (state == null) {
      unsafe.unpark(target);
      // The thread may have been shared meanwhile, and then parks on its page.
      state = target instanceof Thread thread ? stateOf(thread) : null;
      if (state == null) {
        return;
      }
    }
    long page = state.page;
    if (page == 0) {
      synchronized (state) {
        state.hasPermit = state.phase == Phase.STARTING;
        page = state.page;
      }
    }
    if (page != 0) {
      if (!Parker.isOwn(page)) {
        ThreadContext.ownActivity().countExchange();
      }
      ThreadContext.of(Thread.currentThread()).mayHaveHandedOver = true;
      Progress progress = ThreadContext.beginStall();
      try {
        Parker.unpark(page);
      } finally {
        progress.endStall();
      }
    }
  }
}
