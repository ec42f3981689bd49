package scifs.jvm.job;

import java.util.LinkedHashSet;
import java.util.Set;
import scifs.jvm.job.TaskPolicy.Usage;
import scifs.jvm.runtime.Native;
import scifs.jvm.runtime.mirror.Latecomers;
import scifs.jvm.runtime.monitor.Asleep;
import scifs.jvm.runtime.monitor.ThreadContext;

/** Measures the tasks of this JVM's pools for the {@link TaskPolicy}, and applies its decisions. */
public final class Scheduler {
  /** A waiting task asks again after this time, and running ones are not observed more often. */
  private static final long PERIOD_NANOS = 10_000_000;

  /** This many tasks are measured after one that was not over at once. */
  private static final int TASKS_MEASURED = 64;

  private static final ClassValue<Code> CODES =
      new ClassValue<>() {
        @Override
        protected Code computeValue(Class<?> type) {
          return new Code(Sites.nameOf(type));
        }
      };

  private static volatile Scheduler instance;

  // This object's monitor guards these, and all kinds.
  private final TaskPolicy policy;
  private final Set<Run> atHome = new LinkedHashSet<>();
  private long observedAt = System.nanoTime();

  private Scheduler(int[] processors) {
    policy = new TaskPolicy(processors, Job.rank());
  }

  private static Scheduler get() {
    if (instance == null) {
      int[] processors = Job.current().processors.awaitEach();
      synchronized (Scheduler.class) {
        instance = instance != null ? instance : new Scheduler(processors);
      }
    }
    return instance;
  }

  public static Code codeOf(Class<?> type) {
    return CODES.get(type);
  }

  /** The class of some tasks, and what is known about them. */
  public static final class Code {
    private final String name;
    private final TaskPolicy.Kind kind = new TaskPolicy.Kind();

    /** Measuring takes system calls and a lock, which the tiniest tasks cannot afford. */
    private volatile int tasksToMeasure = TASKS_MEASURED;

    private Code(String name) {
      this.name = name;
    }

    /** Returns whether a task may just run at home, followed by {@link #afterTinyTask}. */
    public boolean isTiny() {
      return tasksToMeasure == 0;
    }

    public void afterTinyTask(long elapsedNanos) {
      if (elapsedNanos >= TaskPolicy.LONG_NANOS) {
        tasksToMeasure = TASKS_MEASURED;
      }
    }
  }

  /** A task of the current thread. It has a rank once it is created, and must be finished. */
  public static final class Run {
    private final Scheduler scheduler = get();
    private final ThreadContext context = ThreadContext.of(Thread.currentThread());
    private final Code code;
    private final TaskPolicy.Task task;
    private final long createdAt = System.nanoTime();
    private final Usage before;
    private Usage observed = Usage.NONE;
    private boolean isBlocked;

    /** The policy need not know of a short task, so that thousands of them can block at once. */
    private boolean isKnownToPolicy;

    private final boolean isPlacedByUser;

    public final int rank;

    /** The worker is null for another thread, which takes part in a parallel stream. */
    public Run(Code code, Worker worker) {
      this.code = code;
      isPlacedByUser = worker != null && worker.isPlacedByUser();
      task = new TaskPolicy.Task(code.kind, createdAt);
      context.activity.identify();
      before = usage();
      int placed = scheduler.place(this, worker);
      rank = placed == TaskPolicy.WAIT ? awaitPlace(worker) : placed;
    }

    private int awaitPlace(Worker worker) {
      Latecomers.beginDelay();
      try {
        int placed;
        do {
          Asleep.awaitAnswer(context.page(), PERIOD_NANOS);
          placed = scheduler.place(this, worker);
        } while (placed == TaskPolicy.WAIT);
        return placed;
      } finally {
        Latecomers.endDelay();
      }
    }

    /** The CPU time is negative while the thread is stalled in the adapter. */
    private Usage usage() {
      return new Usage(context.progress.ownNanos(), context.activity.handovers);
    }

    /** Finishes a task that the current thread has run itself. */
    public void finish() {
      finish(usage().minus(before));
    }

    public void finishTrip(long cpuNanos) {
      finish(new Usage(cpuNanos, 0));
    }

    private void finish(Usage usage) {
      if (scheduler.finish(this, usage) && !isPlacedByUser) {
        Job.warnOnce(
            "tasks that stay home",
            String.format(
                "the tasks of %s in \"%s\" and similar threads stay in rank %d for now, because other"
                    + " JVMs made them slower; --place for those threads prevents the attempts",
                code.name, context.thread.getName(), Job.rank()));
      }
    }
  }

  private int place(Run run, Worker worker) {
    // Looking at the worker may print a warning, which must not happen under the monitor.
    int demand = worker == null ? Job.rank() : worker.demandedRank();
    int previousRank = worker == null ? Job.rank() : worker.previousRank;
    synchronized (this) {
      if (demand == Worker.BY_POLICY && run.code.kind.isShort()) {
        return Job.rank();
      }
      long now = System.nanoTime();
      observe(now);
      int rank = demand;
      if (demand == Worker.BY_POLICY) {
        rank = policy.place(run.task, previousRank, now);
      } else if (worker == null) {
        policy.startInCaller(run.task, now);
      } else {
        policy.start(run.task, demand, now);
      }
      run.isKnownToPolicy = rank != TaskPolicy.WAIT;
      if (rank == Job.rank()) {
        atHome.add(run);
      }
      return rank;
    }
  }

  private void observe(long now) {
    if (now - observedAt < PERIOD_NANOS) {
      return;
    }
    observedAt = now;
    for (Run run : atHome) {
      Usage total = run.usage();
      if (total.cpuNanos() >= 0) {
        Usage usage = total.minus(run.before);
        // A thread that waits for a processor or for a page is in no system call.
        run.isBlocked =
            usage.cpuNanos() == run.observed.cpuNanos()
                && (run.isBlocked || Native.isBlockedInSystemCall(run.context.activity.kernelId));
        run.observed = usage;
        policy.observe(run.task, usage, run.isBlocked, now);
      }
    }
  }

  /** Returns whether this has stopped the task's kind from leaving. */
  private synchronized boolean finish(Run run, Usage usage) {
    long now = System.nanoTime();
    Code code = run.code;
    boolean wasStopped = code.kind.isStopped();
    if (run.isKnownToPolicy) {
      atHome.remove(run);
      policy.finish(run.task, usage, now);
    } else {
      code.kind.learn(usage);
    }
    boolean isTiny = code.kind.isShort() && now - run.createdAt < TaskPolicy.LONG_NANOS;
    code.tasksToMeasure = isTiny ? Math.max(0, code.tasksToMeasure - 1) : TASKS_MEASURED;
    return code.kind.isStopped() && !wasStopped;
  }
}
