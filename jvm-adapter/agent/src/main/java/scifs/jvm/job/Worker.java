package scifs.jvm.job;

import java.util.concurrent.ForkJoinWorkerThread;
import java.util.concurrent.ThreadFactory;
import java.util.concurrent.locks.LockSupport;
import scifs.jvm.patch.OnEntry;
import scifs.jvm.patch.OnReturn;
import scifs.jvm.patch.Redirect;
import scifs.jvm.runtime.heap.ServiceThread;
import scifs.jvm.runtime.monitor.ThreadContext;
import scifs.jvm.runtime.monitor.ThreadFields;

/**
 * A thread of a pool. It stays in the JVM that has started it, which is its <em>home</em>, but may
 * run a task on a <em>trip</em> to another, where a {@link StandIn} takes its place.
 *
 * <p>All JVMs turn to the home to interrupt the thread or to ask about it. During a trip, the home
 * passes that on and waits for the answer, so the thread has one interrupt status at all times.
 */
public final class Worker {
  /** The result of {@link #demandedRank} that leaves the choice to the policy. */
  static final int BY_POLICY = -1;

  private final Thread thread;
  private int demand = BY_POLICY;

  /** Null unless the user wants the workers to be spread like plain threads. */
  private Placement.Seat seat;

  /** The thread that has started this one during a static initializer, or null. */
  private ThreadContext starter;

  /** The rank of the latest trip, or the home. */
  int previousRank = Job.rank();

  // This object's monitor guards these. A holder waits for another JVM only during a trip.
  private Node destination;
  private long trips;

  /** The gateway's connections to the stand-ins by rank, or null before the first trip. */
  public Object[] connections;

  private Worker(Thread thread) {
    this.thread = thread;
  }

  /** Returns null unless the thread is a worker whose home is here. */
  public static Worker of(Thread thread) {
    ThreadContext context = thread == null ? null : ThreadContext.find(thread);
    return context != null && context.role instanceof Worker worker ? worker : null;
  }

  @Redirect(
      value = "java/util/concurrent/ThreadFactory.newThread",
      onlyIn = "java/util/concurrent/ThreadPoolExecutor")
  public static Thread create(ThreadFactory factory, Runnable loop) {
    Thread thread = factory.newThread(loop);
    if (Job.isActive() && thread != null && !(thread instanceof ServiceThread)) {
      ThreadContext.of(thread).role = new Worker(thread);
    }
    return thread;
  }

  /** Precedes the start of any thread, and returns whether that is a worker. */
  static boolean enlist(Thread thread) {
    ThreadContext context = ThreadContext.of(thread);
    if (context.requestedNode >= 0) {
      // The program has placed the thread itself, and expects its tasks to run there.
      context.role = null;
    } else if (thread instanceof ForkJoinWorkerThread) {
      context.role = new Worker(thread);
    }
    Worker worker = of(thread);
    if (worker != null) {
      PlacementRule rule = PlacementRule.find(thread.getName());
      worker.obey(rule);
      ThreadContext current = ThreadContext.of(Thread.currentThread());
      Worker parent = of(current.thread);
      ThreadContext starter = parent != null && parent.starter != null ? parent.starter : current;
      worker.starter = rule == null && !starter.initializers.isEmpty() ? starter : null;
    }
    return worker != null;
  }

  /** Fixes the rank of all tasks, if the rule or {@code SCIFS_JVM_TASKS} says so. */
  private void obey(PlacementRule rule) {
    String mode = rule != null ? "spread" : Job.current().taskMode;
    if (rule != null && rule.rank >= 0) {
      demand = rule.rank;
    } else if (mode != null && seat == null) {
      seat = Placement.spread(thread);
      boolean mustMove = mode.equals("remote") && seat.rank() == Job.rank();
      demand = mustMove ? (Job.rank() + 1) % Job.size() : seat.rank();
    }
  }

  @OnEntry("java/lang/Thread.exit")
  public static void leaveSeat(Thread thread) {
    Worker worker = of(thread);
    if (worker != null && worker.seat != null) {
      worker.seat.release();
    }
  }

  /** Returns whether the user has said where this worker's tasks run. */
  public boolean isPlacedByUser() {
    return demand != BY_POLICY;
  }

  /** Returns the rank in which the next task must run, or {@link #BY_POLICY}. */
  int demandedRank() {
    // Another JVM could not use an instance of a class whose initializer waits for the task.
    if (starter != null && !starter.initializers.isEmpty()) {
      String reason = "it was started by a static initializer that is still running";
      Placement.warnAboutStaying("initializers", thread, Job.rank(), reason);
      return Job.rank();
    }
    starter = null;
    boolean isInInitializer = !ThreadContext.of(thread).initializers.isEmpty();
    return isInInitializer ? Job.rank() : demand;
  }

  /** Returns whether a stand-in would have everything that the current thread has. */
  public static boolean canTravel() {
    return !ThreadInternals.hasBindings();
  }

  public synchronized long nextTrip() {
    return trips + 1;
  }

  /** Begins the next trip. Returns false if the thread is interrupted, and must stay. */
  public synchronized boolean depart(int rank) {
    if (ThreadFields.isInterrupted(thread)) {
      return false;
    }
    previousRank = rank;
    destination = Job.node(rank);
    trips++;
    return true;
  }

  /** Begins a further trip for the same task, even if the thread is interrupted. */
  public synchronized void departAgain() {
    destination = Job.node(previousRank);
    trips++;
    passOnStatus();
  }

  /** Ends a trip with the status that the stand-in has had. */
  public synchronized void arrive(boolean isInterrupted) {
    destination = null;
    if (isInterrupted) {
      ThreadFields.setInterrupted(thread, true);
    }
  }

  /** Returns null unless the thread is a worker other than the current thread. */
  private static Worker other(Thread thread) {
    return thread == Thread.currentThread() ? null : of(thread);
  }

  @OnReturn("java/lang/Thread.interrupt()")
  public static void passOnInterrupt(Thread thread) {
    Worker worker = other(thread);
    if (worker != null) {
      worker.passOnStatus();
    }
  }

  private synchronized void passOnStatus() {
    if (destination != null && ThreadFields.isInterrupted(thread)) {
      // Clearing the status afterwards would lose a second interrupt that has come meanwhile.
      ThreadFields.setInterrupted(thread, false);
      if (!interruptIn(destination, thread, trips)) {
        ThreadFields.setInterrupted(thread, true);
      }
    }
  }

  /** This is static, so that the request does not share the worker. */
  private static boolean interruptIn(Node node, Thread thread, long trip) {
    return node.call(() -> StandIn.of(thread).interrupt(trip));
  }

  @OnReturn("java/lang/Thread.isInterrupted()")
  public static boolean isInterrupted(boolean local, Thread thread) {
    Worker worker = local ? null : other(thread);
    if (worker == null) {
      return local;
    }
    synchronized (worker) {
      long trip = worker.trips;
      return ThreadFields.isInterrupted(thread)
          || worker.destination != null
              && worker.destination.call(() -> StandIn.of(thread).isInterrupted(trip));
    }
  }

  @OnReturn({"java/lang/Thread.getState", "java/lang/Thread.threadState since 19"})
  public static Thread.State getState(Thread.State local, Thread thread) {
    Node node = destinationOf(thread);
    return node == null
        ? local
        : node.call(() ->
            StandIn.of(thread).ask(() -> ThreadInternals.state(thread), Thread.State.RUNNABLE));
  }

  @OnReturn("java/util/concurrent/locks/LockSupport.getBlocker")
  public static Object getBlocker(Object local, Thread thread) {
    Node node = destinationOf(thread);
    return node == null
        ? local
        : node.call(() -> StandIn.of(thread).ask(() -> LockSupport.getBlocker(thread), null));
  }

  private static Node destinationOf(Thread thread) {
    Worker worker = other(thread);
    if (worker == null) {
      return null;
    }
    synchronized (worker) {
      return worker.destination;
    }
  }
}
