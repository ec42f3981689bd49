package scifs.jvm.runtime.heap;

import java.io.PrintWriter;
import java.io.StringWriter;

/** A daemon thread of the adapter. It stays in its JVM, and its failure ends the job. */
public final class ServiceThread extends Thread {
  /**
   * The main thread finds this when it starts the first service. An exiting thread may have to
   * start one too, but could not find the group, because JDK 17 has cleared its own by then.
   */
  private static final ThreadGroup SYSTEM_GROUP = systemGroup();

  public ServiceThread(String name, Runnable task) {
    this(SYSTEM_GROUP, name, task);
  }

  public ServiceThread(ThreadGroup group, String name, Runnable task) {
    super(group, task, name, 0, false);
    setDaemon(true);
  }

  private static ThreadGroup systemGroup() {
    ThreadGroup group = Thread.currentThread().getThreadGroup();
    while (group.getParent() != null) {
      group = group.getParent();
    }
    return group;
  }

  @Override
  public void run() {
    try {
      super.run();
    } catch (Throwable e) {
      throw fail(getName() + " failed", e);
    }
  }

  /** Ends the job because of an unexpected exception. */
  public static Error fail(String what, Throwable cause) {
    try {
      StringWriter trace = new StringWriter();
      cause.printStackTrace(new PrintWriter(trace));
      return Heap.fail(what + ": " + trace.toString().strip());
    } catch (OutOfMemoryError | StackOverflowError e) {
      return Heap.fail(what);
    }
  }
}
