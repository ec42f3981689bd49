package scifs.jvm.job;

import java.util.List;
import java.util.concurrent.ForkJoinWorkerThread;
import scifs.jvm.runtime.Jdk;
import scifs.jvm.runtime.ServiceThread;
import scifs.jvm.runtime.ThreadContext;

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

  /** Returns null for a thread that the JDK starts for its own purposes. It is not shared. */
  static Node choose(Thread thread) {
    ThreadContext context = ThreadContext.find(thread);
    if (context != null && context.requestedNode >= 0) {
      return Job.current().nodes[context.requestedNode];
    }
    if (thread instanceof ServiceThread) {
      return null;
    }
    StackTraceElement caller = findCaller();
    boolean isApplication =
        caller == null ? Jdk.stateOf(Thread.currentThread()) != null : !isJdk(caller);
    if (!isApplication) {
      return Jdk.stateOf(thread) == null ? null : Job.here();
    }
    // Other JVMs have neither the classes of a custom loader nor a custom thread group.
    boolean isPortable = (caller == null || "app".equals(caller.getClassLoaderName())) && !hasCustomGroup(thread);
    return isPortable ? Job.current().nodes[Job.current().threads.nextRank()] : Job.here();
  }

  static boolean hasCustomGroup(Thread thread) {
    ThreadGroup group = thread.getThreadGroup();
    return group != null
        && group != Threads.mainGroup()
        && !(thread instanceof ForkJoinWorkerThread)
        && !group.getName().equals("VirtualThreads");
  }

  /** Returns null if a pool's worker is starting another. */
  private static StackTraceElement findCaller() {
    for (StackTraceElement frame : new Throwable().getStackTrace()) {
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
