package scifs.jvm.job;

import static scifs.jvm.job.Threads.stateOf;

import scifs.jvm.patch.Intercept;
import scifs.jvm.patch.OnReturn;
import scifs.jvm.runtime.monitor.ThreadFields;

/** Keeps the attributes of a shared thread in its {@link ThreadState}. */
public final class ThreadAttributes {
  private ThreadAttributes() {}

  public static boolean isShared(Thread thread) {
    return ThreadFields.stateOf(thread) != null;
  }

  @Intercept(value = "java/lang/Thread.getName", when = "isShared")
  public static String getName(Thread thread) {
    return stateOf(thread).name;
  }

  @OnReturn("java/lang/Thread.setName")
  public static void setName(Thread thread, String name) {
    if (isShared(thread)) {
      stateOf(thread).name = name;
    }
  }

  @Intercept(value = "java/lang/Thread.getPriority", when = "isShared")
  public static int getPriority(Thread thread) {
    return stateOf(thread).priority;
  }

  @OnReturn("java/lang/Thread.setPriority(")
  public static void setPriority(Thread thread, int priority) {
    if (isShared(thread)) {
      stateOf(thread).priority = priority;
    }
  }

  @Intercept(value = "java/lang/Thread.isDaemon", when = "isShared")
  public static boolean isDaemon(Thread thread) {
    return stateOf(thread).isDaemon;
  }

  @OnReturn("java/lang/Thread.setDaemon")
  public static void setDaemon(Thread thread, boolean isDaemon) {
    if (isShared(thread)) {
      stateOf(thread).isDaemon = isDaemon;
    }
  }

  @Intercept(value = "java/lang/Thread.getUncaughtExceptionHandler", when = "isShared")
  public static Thread.UncaughtExceptionHandler getHandler(Thread thread) {
    ThreadState state = stateOf(thread);
    return state.handler == null || state.phase == ThreadState.Phase.TERMINATED
        ? getGroup(thread)
        : state.handler;
  }

  @OnReturn("java/lang/Thread.setUncaughtExceptionHandler")
  public static void setHandler(Thread thread, Thread.UncaughtExceptionHandler handler) {
    if (isShared(thread)) {
      stateOf(thread).handler = handler;
    }
  }

  /** The gateway intercepts this getter, because a proxy has the loader of its caller. */
  public static ClassLoader getContextLoader(Thread thread) {
    return stateOf(thread).contextLoader;
  }

  @OnReturn("java/lang/Thread.setContextClassLoader")
  public static void setContextLoader(Thread thread, ClassLoader loader) {
    if (isShared(thread)) {
      stateOf(thread).contextLoader = loader;
    }
  }

  @Intercept(value = "java/lang/Thread.getThreadGroup", when = "isShared")
  public static ThreadGroup getGroup(Thread thread) {
    ThreadState state = stateOf(thread);
    if (state.phase == ThreadState.Phase.TERMINATED) {
      return null;
    }
    return state.group != null ? state.group : Threads.mainGroup();
  }

  public static boolean isActive() {
    return Job.isActive();
  }

  @Intercept(
      value = {
        "java/lang/Thread.nextThreadNum before 19",
        "java/lang/Thread$ThreadNumbering.next since 19"
      },
      when = "isActive")
  public static int nextNumber() {
    return Job.current().threads.nextNumber();
  }

  /** Reader-writer locks identify threads by this, and can be shared between jobs. */
  @OnReturn("java/util/concurrent/locks/LockSupport.getThreadId")
  public static long qualifyId(long id) {
    return id + Job.salt();
  }
}
