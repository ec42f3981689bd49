package scifs.jvm.job;

import java.util.concurrent.ThreadLocalRandom;
import java.util.function.Supplier;
import javax.security.auth.Subject;
import jdk.internal.vm.annotation.Hidden;
import scifs.jvm.patch.Intercept;
import scifs.jvm.runtime.heap.ServiceThread;
import scifs.jvm.runtime.mirror.Promotion;
import scifs.jvm.runtime.monitor.ThreadContext;
import scifs.jvm.runtime.monitor.ThreadFields;

/**
 * Runs the tasks that a {@link Worker} brings to this JVM.
 *
 * <p>The stand-in is the mirror of the worker's {@code Thread}, which this JVM starts like any
 * thread. {@code Thread.currentThread()} thus is the worker, with its class, its fields and its ID,
 * and the locks of {@code java.util.concurrent} take the two for one owner.
 */
public final class StandIn {
  private final Thread thread;

  /** What the thread does instead of its {@code run} method. Null once it has begun. */
  private Runnable loop;

  /** The latest trip that has ended. This object's monitor guards it and its status. */
  private long endedTrip;

  private boolean wasInterrupted;

  /** The thread is between two tasks, which other threads must not see. */
  private volatile boolean isIdle = true;

  private StandIn(Thread thread, Runnable loop) {
    this.thread = thread;
    this.loop = loop;
  }

  public static StandIn of(Thread thread) {
    return (StandIn) ThreadContext.of(thread).role;
  }

  /**
   * Starts a stand-in for the current thread, which ends when the loop returns. The other JVM
   * creates the loop before this returns.
   */
  public static void start(Node node, Supplier<Runnable> loop) {
    Thread thread = Thread.currentThread();
    Promotion.share(thread);
    Subject subject = ThreadInternals.subject(thread);
    node.call(() -> startHere(thread, subject, loop.get()));
  }

  private static Void startHere(Thread thread, Subject subject, Runnable loop) {
    ThreadState state = Threads.stateOf(thread);
    ThreadContext context = ThreadContext.of(thread);
    context.role = new StandIn(thread, loop);
    context.pageOfWorker = state.page;
    context.isInTask = true;
    ThreadInternals.configure(thread, state);
    ThreadInternals.setSubject(thread, subject);
    Threads.startHere(thread);
    return null;
  }

  public static boolean isStarting(Thread thread) {
    ThreadContext context = ThreadContext.find(thread);
    return context != null && context.role instanceof StandIn standIn && standIn.loop != null;
  }

  /** The rewriter puts this at the start of the methods that override the target too. */
  @Hidden
  @Intercept(value = "java/lang/Thread.run()V", when = "isStarting")
  public static void run(Thread thread) {
    Runnable loop = of(thread).loop;
    of(thread).loop = null;
    try {
      ThreadContext.ownActivity().identify();
      // A task may use the generator that an earlier one has obtained in another JVM.
      ThreadLocalRandom.current();
      loop.run();
    } catch (Throwable e) {
      throw ServiceThread.fail("the thread \"" + thread.getName() + "\" cannot run its tasks", e);
    }
  }

  public void beginTask() {
    isIdle = false;
  }

  /** Takes the interrupt status, which returns to the worker. */
  public synchronized boolean endTask(long trip) {
    isIdle = true;
    endedTrip = trip;
    wasInterrupted = Thread.interrupted();
    return wasInterrupted;
  }

  /** Returns false if the trip is over. If it has not begun, its task will find the status. */
  synchronized boolean interrupt(long trip) {
    if (trip > endedTrip) {
      address(() -> Threads.interruptHere(thread));
    }
    return trip > endedTrip;
  }

  synchronized boolean isInterrupted(long trip) {
    return trip > endedTrip ? ThreadFields.isInterrupted(thread) : wasInterrupted;
  }

  /** Returns what a method of the thread says while it runs a task, and otherwise the fallback. */
  synchronized <T> T ask(Supplier<T> question, T fallback) {
    return isIdle ? fallback : address(question);
  }

  /** Lets the methods of the thread apply to this JVM's copy, instead of turning to its home. */
  private <T> T address(Supplier<T> action) {
    ThreadContext context = ThreadContext.of(Thread.currentThread());
    context.addressee = thread;
    try {
      return action.get();
    } finally {
      context.addressee = null;
    }
  }
}
