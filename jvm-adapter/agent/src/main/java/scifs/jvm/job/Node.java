package scifs.jvm.job;

import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Executor;
import java.util.concurrent.Executors;
import java.util.function.BiFunction;
import jdk.internal.misc.Unsafe;
import scifs.jvm.runtime.barrier.ArrayCopies;
import scifs.jvm.runtime.heap.ServiceThread;
import scifs.jvm.runtime.monitor.SharedMonitors;
import scifs.jvm.runtime.monitor.ThreadContext;

/** One JVM of a job, as a queue of tasks for it. */
public final class Node {
  public interface Task<T> {
    T run() throws Exception;
  }

  private static final class Request {
    final Task<?> task;
    final boolean isAwaited;
    Request next;
    Object result;
    Throwable failure;
    boolean isDone;

    Request(Task<?> task, boolean isAwaited) {
      this.task = task;
      this.isAwaited = isAwaited;
    }

    void run() {
      try {
        result = task.run();
      } catch (Throwable e) {
        if (!isAwaited) {
          throw ServiceThread.fail("a request from another JVM failed", e);
        }
        failure = e;
      }
      if (isAwaited) {
        synchronized (this) {
          isDone = true;
          notify();
        }
      }
    }
  }

  /** The gateway, which is a layer above this one, implements {@link #forward}. */
  private static BiFunction<Node, Task<?>, Object> forwarding;

  private Request first;
  private Request last;

  /** The changes that this JVM has missed while it was starting, or null once it serves. */
  private List<Runnable> backlog = new ArrayList<>();

  public boolean isHere() {
    return this == Job.here();
  }

  /** Has this JVM run a task soon. */
  public void post(Task<?> task) {
    add(new Request(task, false));
  }

  /**
   * Runs a task in this JVM. Its exception is thrown in the caller, even if it is a checked one.
   */
  @SuppressWarnings("unchecked")
  public <T> T call(Task<T> task) {
    Request request = new Request(task, true);
    if (isHere()) {
      request.run();
    } else {
      add(request);
      boolean isInterrupted = false;
      synchronized (request) {
        while (!request.isDone) {
          isInterrupted |= Job.waitUninterruptibly(request);
        }
      }
      ThreadContext.ownActivity().fetches++;
      Job.restoreInterrupt(isInterrupted);
    }
    if (request.failure != null) {
      Unsafe.getUnsafe().throwException(request.failure);
    }
    return (T) request.result;
  }

  public static void setForwarding(BiFunction<Node, Task<?>, Object> implementation) {
    forwarding = implementation;
  }

  /** Like {@link #call}, and the task has all locks and thread-local variables of the caller. */
  @SuppressWarnings("unchecked")
  <T> T forward(Task<T> task) {
    ThreadContext.ownActivity().fetches++;
    return (T) forwarding.apply(this, task);
  }

  /** Like {@link #call}, and the task can enter the shared monitors that the caller holds. */
  <T> T callWithMonitors(Task<T> task) {
    long[] monitors = SharedMonitors.held();
    if (monitors.length == 0 || isHere()) {
      return call(task);
    }
    return call(() -> runWithMonitors(monitors, task));
  }

  private static <T> T runWithMonitors(long[] shared, Task<T> task) throws Exception {
    // The runtime has no barriers, so it cannot read an array that may be paged.
    long[] monitors = (long[]) ArrayCopies.localCopy(shared, 0, shared.length);
    SharedMonitors.borrow(monitors);
    try {
      return task.run();
    } finally {
      SharedMonitors.giveBack(monitors);
    }
  }

  /**
   * Leaves a change for a JVM that is still starting, and returns whether it has. Waiting instead
   * could deadlock, because an agent in that JVM may need a lock of the caller.
   */
  synchronized boolean postpone(Runnable change) {
    return backlog != null && backlog.add(change);
  }

  private synchronized List<Runnable> takeBacklog() {
    List<Runnable> changes = backlog;
    backlog = null;
    return changes;
  }

  private synchronized void add(Request request) {
    if (first == null) {
      first = request;
    } else {
      last.next = request;
    }
    last = request;
    notify();
  }

  private synchronized Request take() {
    while (first == null) {
      Job.waitUninterruptibly(this);
    }
    Request request = first;
    first = request.next;
    last = first == null ? null : last;
    request.next = null;
    return request;
  }

  /** Runs this JVM's tasks and never returns. Each gets a thread, because any of them can block. */
  void serve() {
    for (Runnable change : takeBacklog()) {
      change.run();
    }
    Executor pool = Executors.newCachedThreadPool(task -> new ServiceThread("scifs-request", task));
    while (true) {
      pool.execute(take()::run);
    }
  }
}
