package scifs.jvm.job;

import java.util.List;
import java.util.concurrent.ForkJoinWorkerThread;
import scifs.jvm.runtime.heap.ServiceThread;
import scifs.jvm.runtime.monitor.ThreadContext;
import scifs.jvm.runtime.monitor.ThreadFields;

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
    int requested = context == null ? -1 : context.requestedNode;
    if (requested >= 0) {
      return Job.current().nodes[requested];
    }
    if (thread instanceof ServiceThread) {
      return null;
    }
    StackTraceElement[] stack = new Throwable().getStackTrace();
    StackTraceElement caller = findCaller(stack);
    boolean isApplication =
        caller == null ? ThreadFields.stateOf(Thread.currentThread()) != null : !isJdk(caller);
    if (!isApplication && ThreadFields.stateOf(thread) == null) {
      return null;
    }
    // If the JDK submits a task to a shared pool, the worker that this starts is the application's.
    if (!isApplication && !isStartedByPool(stack)) {
      return Job.here();
    }
    // Another JVM could not use an instance of a class whose initializer waits for the thread.
    for (StackTraceElement frame : stack) {
      if (frame.getMethodName().equals("<clinit>")) {
        warnAboutInitializer(thread, frame.getClassName());
        return Job.here();
      }
    }
    int preferred = context == null ? -1 : context.preferredNode;
    return Job.current().nodes[preferred >= 0 ? preferred : Job.current().threads.nextRank()];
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

  private static void warnAboutInitializer(Thread thread, String initialized) {
    if (Job.size() > 1) {
      Job.warnOnce(
          "initializers",
          "the thread \""
              + thread.getName()
              + "\" stays in rank "
              + Job.rank()
              + ", because it was started during the static initializer of "
              + initialized
              + "; only threads that start outside of initializers are spread");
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
