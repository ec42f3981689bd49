package scifs.jvm.runtime.monitor;

import java.util.ArrayDeque;
import scifs.jvm.runtime.heap.ServiceThread;

/**
 * A pool of threads for tasks that block. The JDK's pools would do, but their monitors and parking
 * are implemented by this very package.
 */
final class Helpers implements Runnable {
  private static final long IDLE_MILLIS_MAX = 10_000;

  /** Is also the lock of the count below. */
  private static final ArrayDeque<Runnable> TASKS = new ArrayDeque<>();

  private static int idleThreads;

  /** Is null between tasks, so that an idle thread keeps no object alive. */
  private Runnable task;

  private Helpers(Runnable task) {
    this.task = task;
  }

  /** Forgets the task if it needs a new thread that cannot be started. */
  static void run(Runnable task) {
    synchronized (TASKS) {
      if (TASKS.size() < idleThreads) {
        TASKS.add(task);
        TASKS.notify();
        return;
      }
    }
    new ServiceThread("scifs-monitors", new Helpers(task)).start();
  }

  @Override
  public void run() {
    for (; task != null; task = take()) {
      task.run();
      task = null;
    }
  }

  /** Returns null if the thread is no longer needed. */
  private static Runnable take() {
    synchronized (TASKS) {
      if (TASKS.isEmpty()) {
        idleThreads++;
        try {
          Asleep.waitInJvm(TASKS, IDLE_MILLIS_MAX);
        } catch (InterruptedException e) {
          // A program may interrupt all threads of its JVM. This one then merely ends early.
        } finally {
          idleThreads--;
        }
      }
      return TASKS.poll();
    }
  }
}
