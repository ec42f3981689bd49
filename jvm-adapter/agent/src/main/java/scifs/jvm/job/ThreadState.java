package scifs.jvm.job;

import javax.security.auth.Subject;

/**
 * What all JVMs know about a shared thread. The fields of {@code Thread} itself are local, because
 * the JVM uses them. Only the mirror in the thread's own JVM is ever started.
 */
final class ThreadState {
  enum Phase {
    NEW,
    /** The request to start it is on its way. */
    STARTING,
    RUNNING,
    TERMINATED
  }

  volatile Phase phase = Phase.NEW;
  volatile Node node;

  /** Null unless the thread was shared when it started. */
  Placement.Seat seat;

  /** The thread's page for parking, while it runs. */
  volatile long page;

  volatile String name;
  volatile int priority;
  volatile boolean isDaemon;
  volatile Thread.UncaughtExceptionHandler handler;
  volatile ClassLoader contextLoader;
  long id;
  long stackSize;
  Runnable task;

  /** Null for the main group. */
  ThreadGroup group;

  /** The JDK's map of the inheritable thread-local variables, or null. */
  Object inherited;

  /** The subject on whose behalf the thread was created, or null. */
  Subject subject;

  // These apply while the thread does not run. The state's monitor guards them.
  boolean isInterrupted;
  boolean hasPermit;

  boolean isAlive() {
    Phase current = phase;
    return current == Phase.STARTING || current == Phase.RUNNING;
  }
}
