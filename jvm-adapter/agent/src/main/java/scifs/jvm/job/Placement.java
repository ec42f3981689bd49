package scifs.jvm.job;

import java.util.Arrays;
import java.util.List;
import java.util.concurrent.ForkJoinTask;
import java.util.concurrent.ForkJoinWorkerThread;
import scifs.jvm.runtime.heap.ServiceThread;
import scifs.jvm.runtime.mirror.Coherence;
import scifs.jvm.runtime.monitor.ThreadContext;
import scifs.jvm.runtime.monitor.ThreadFields;
import scifs.jvm.runtime.object.Addresses;

/** Decides in which JVM a thread runs. */
final class Placement {
  /** Code that starts threads on behalf of its caller. */
  private static final List<String> INTERMEDIARIES =
      List.of(
          "java.lang.Iterable",
          "java.lang.System$",
          "java.lang.Thread",
          "java.lang.invoke.",
          "java.lang.reflect.",
          "java.util.",
          "jdk.internal.reflect.",
          "jdk.internal.vm.",
          "scifs.jvm.");

  /** This many callers tell pools apart, even if one method of the program creates them all. */
  private static final int POOL_CALLERS = 3;

  private Placement() {}

  /** A thread's rank, and the group in which the {@link Balancer} has counted it. */
  static final class Seat {
    private final String group;

    /** Keeping a thread does not change this, so that the other threads get their usual ranks. */
    private final int countedRank;

    /** Null unless the thread is watched for chatter. */
    private String site;

    private boolean isKept;
    private boolean isScout;
    private Trial trial;

    private Seat(String group, int required) {
      this(group, required, 0);
    }

    private Seat(String group, int required, int ownQuota) {
      this.group = group;
      this.countedRank = Job.current().balancer.add(group, required, ownQuota);
    }

    int rank() {
      return isKept ? 0 : countedRank;
    }

    /** Returns null unless the thread must wait for a trial. */
    Trial takeTrial() {
      // The seat is about to be shared, and the trial belongs to this JVM.
      Trial taken = trial;
      trial = null;
      return taken;
    }

    void keepIf(boolean mustStay) {
      isKept |= mustStay;
    }

    /** Is called in the thread's own JVM. */
    void beforeLaunch(Thread thread) {
      if (isKept) {
        Verdicts.noteKept(site);
      }
      if (site != null) {
        Chatter.watch(thread, site, isKept);
      }
    }

    void release() {
      Job.current().balancer.remove(group, countedRank);
      if (isScout) {
        Trial.afterExitOfScout();
      }
    }
  }

  /** Returns null for a thread that the JDK starts for its own purposes. It is not shared. */
  static Seat choose(Thread thread) {
    ThreadContext context = ThreadContext.of(thread);
    if (context.requestedNode >= 0) {
      return new Seat("", context.requestedNode);
    }
    if (thread instanceof ServiceThread) {
      return null;
    }
    StackTraceElement[] stack = new Throwable().getStackTrace();
    StackTraceElement caller = findCaller(stack);
    boolean isApplication =
        caller == null ? ThreadFields.stateOf(Thread.currentThread()) != null : !isJdk(caller);
    // If the JDK submits a task to a shared pool, the worker that this starts is the application's.
    // Such a worker has an address once the pool's changes have been published.
    boolean isOfPool = isStartedByPool(stack);
    if (!isApplication && isOfPool) {
      Coherence.publish();
    }
    if (!isApplication && Addresses.find(thread) == 0) {
      return null;
    }
    if (!isApplication && !isOfPool) {
      return new Seat("", Job.rank());
    }
    boolean isWorker = isOfPool || caller == null;
    String group = isWorker ? withoutNumber(thread.getName()) : caller.toString();
    PlacementRule rule = PlacementRule.find(thread.getName());
    if (rule != null) {
      return new Seat(group, rule.rank);
    }
    // Another JVM could not use an instance of a class whose initializer waits for the thread.
    for (StackTraceElement frame : stack) {
      if (frame.getMethodName().equals("<clinit>")) {
        String reason = "it was started during the static initializer of " + frame.getClassName();
        warnAboutStaying("initializers", thread, Job.rank(), reason);
        return new Seat(group, Job.rank());
      }
    }
    Seat seat;
    if (Job.current().isLearning) {
      String origin =
          isWorker
              ? Job.current().balancer.firstOrigin(group, describeCallers(stack, POOL_CALLERS))
              : describeCallers(stack, 1);
      seat = chooseForSite(thread, group, Sites.of(thread, origin));
    } else {
      seat = new Seat(group, context.preferredNode, ownQuota(thread));
    }
    if (context.preferredNode >= 0
        && !seat.isKept
        && Job.current().balancer.isUsingOnlyFirstRank()) {
      String reason = "it uses a selector or a listening socket, and no other JVM has a thread yet";
      warnAboutStaying("selectors", thread, seat.rank(), reason);
    }
    return seat;
  }

  private static Seat chooseForSite(Thread thread, String group, String site) {
    int preferred = ThreadContext.of(thread).preferredNode;
    // A trial keeps its site before it ends, so it must be looked up first.
    Trial trial = preferred < 0 ? Trial.running(site) : null;
    boolean isKept = Arrays.asList(Job.current().keptSites).contains(site);
    boolean isScout = !isKept && preferred < 0 && Trial.beginIfDue(site, thread);
    Seat seat = new Seat(group, isScout ? 0 : preferred, ownQuota(thread));
    seat.isKept = isKept;
    seat.isScout = isScout;
    seat.trial = trial;
    // A thread that serves a selector says nothing about the other workers of its pool.
    seat.site = isKept || preferred < 0 ? site : null;
    return seat;
  }

  /**
   * Returns how many workers of a pool this JVM takes before the next one goes elsewhere. Each
   * worker of a {@code ForkJoinPool} starts the next, which is several times slower in another JVM.
   */
  private static int ownQuota(Thread thread) {
    if (thread instanceof ForkJoinWorkerThread worker
        && ForkJoinTask.getPool() == worker.getPool()) {
      int share = (worker.getPool().getParallelism() + Job.size() - 1) / Job.size();
      return Math.min(share, Processors.own());
    }
    return 0;
  }

  /** Any caller may start a pool's worker, so only its name tells which pool it belongs to. */
  private static String withoutNumber(String name) {
    int end = name.length();
    while (end > 0 && Character.isDigit(name.charAt(end - 1))) {
      end--;
    }
    return name.substring(0, end);
  }

  private static boolean isStartedByPool(StackTraceElement[] stack) {
    for (StackTraceElement frame : stack) {
      if (!frame.getClassName().startsWith("java.lang.")
          && !frame.getClassName().startsWith("jdk.internal.vm.")) {
        return frame.getClassName().startsWith("java.util.concurrent.");
      }
    }
    return false;
  }

  private static void warnAboutStaying(String topic, Thread thread, int rank, String reason) {
    if (Job.size() > 1) {
      String name = thread.getName();
      String prefix = withoutNumber(name);
      String pattern = prefix.equals(name) ? name : prefix.concat("*");
      Job.warnOnce(
          topic,
          String.format(
              "the thread \"%s\" stays in rank %d, because %s; --place '%s=spread' overrides that",
              name, rank, reason, pattern));
    }
  }

  static boolean hasCustomGroup(Thread thread) {
    ThreadGroup group = thread.getThreadGroup();
    return group != null
        && group != Threads.mainGroup()
        && !(thread instanceof ForkJoinWorkerThread)
        && !group.getName().equals("VirtualThreads");
  }

  /** Returns null if a pool's worker is starting another. */
  private static StackTraceElement findCaller(StackTraceElement[] stack) {
    for (StackTraceElement frame : stack) {
      if (!isIntermediary(frame)) {
        return frame;
      }
    }
    return null;
  }

  /** Uses the names of files, because those of generated classes may differ between runs. */
  private static String describeCallers(StackTraceElement[] stack, int count) {
    StringBuilder callers = new StringBuilder();
    int left = count;
    for (StackTraceElement frame : stack) {
      if (left > 0 && !isIntermediary(frame)) {
        left--;
        callers.append(' ').append(frame.getFileName()).append(':').append(frame.getLineNumber());
      }
    }
    return callers.toString();
  }

  private static boolean isIntermediary(StackTraceElement frame) {
    for (String prefix : INTERMEDIARIES) {
      if (frame.getClassName().startsWith(prefix)) {
        return "java.base".equals(frame.getModuleName());
      }
    }
    return false;
  }

  private static boolean isJdk(StackTraceElement frame) {
    String module = frame.getModuleName();
    return module != null && (module.startsWith("java.") || module.startsWith("jdk."));
  }
}
