package scifs.jvm.job;

import java.util.Arrays;
import java.util.List;
import java.util.concurrent.ForkJoinWorkerThread;
import scifs.jvm.runtime.heap.ServiceThread;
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

  private Placement() {}

  /** A thread's rank, and the group in which the {@link Balancer} has counted it. */
  static final class Seat {
    private final String group;

    /** Keeping a thread does not change this, so that the other threads get their usual ranks. */
    private final int countedRank;

    /** Null unless the thread is watched for chatter. */
    private String site;

    private boolean isKept;

    private Seat(String group, int required) {
      this.group = group;
      this.countedRank = Job.current().balancer.add(group, required);
    }

    int rank() {
      return isKept ? 0 : countedRank;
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
    if (context.role instanceof Worker) {
      return new Seat("", Job.rank());
    }
    StackTraceElement[] stack = new Throwable().getStackTrace();
    StackTraceElement caller = findCaller(stack);
    boolean isApplication =
        caller == null ? ThreadFields.stateOf(Thread.currentThread()) != null : !isJdk(caller);
    if (!isApplication) {
      return Addresses.find(thread) == 0 ? null : new Seat("", Job.rank());
    }
    String group = caller == null ? withoutNumber(thread.getName()) : caller.toString();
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
    Seat seat = new Seat(group, context.preferredNode);
    if (Job.current().isLearning) {
      String site = Sites.of(thread, caller);
      seat.isKept = Arrays.asList(Job.current().keptSites).contains(site);
      // A thread that serves a selector says nothing about the others of its site.
      seat.site = seat.isKept || context.preferredNode < 0 ? site : null;
    }
    if (context.preferredNode >= 0
        && !seat.isKept
        && Job.current().balancer.isUsingOnlyFirstRank()) {
      String reason = "it uses a selector or a listening socket, and no other JVM has a thread yet";
      warnAboutStaying("selectors", thread, seat.rank(), reason);
    }
    return seat;
  }

  /** Returns a seat for the tasks of a worker. The workers of a pool usually have similar names. */
  static Seat spread(Thread worker) {
    return new Seat(withoutNumber(worker.getName()), -1);
  }

  private static String withoutNumber(String name) {
    int end = name.length();
    while (end > 0 && Character.isDigit(name.charAt(end - 1))) {
      end--;
    }
    return name.substring(0, end);
  }

  static void warnAboutStaying(String topic, Thread thread, int rank, String reason) {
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

  /** Returns null if only the JDK's code is on the stack. */
  private static StackTraceElement findCaller(StackTraceElement[] stack) {
    for (StackTraceElement frame : stack) {
      if (!isIntermediary(frame)) {
        return frame;
      }
    }
    return null;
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
