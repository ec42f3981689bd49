package scifs.jvm.runtime.monitor;

import static scifs.jvm.runtime.heap.Heap.U;

import jdk.internal.vm.annotation.ForceInline;
import jdk.internal.vm.annotation.Stable;
import scifs.jvm.rewrite.Names;
import scifs.jvm.runtime.object.Jdk;

/** Accesses the injected and private fields of {@code Thread}, always in the local object. */
public final class ThreadFields {
  // The bits of a thread's status, as in JVMTI.
  private static final int SLEEPING = 0x40;
  private static final int WAITING = 0x80;
  private static final int IN_OBJECT_WAIT = 0x100;
  private static final int BLOCKED_ON_MONITOR_ENTER = 0x400;

  private static boolean hasHolder;

  // The offsets are zero while the JVM starts, when no thread has a state or a context.
  @Stable private static long stateOffset;
  @Stable private static long contextOffset;
  @Stable private static long interruptedOffset;

  private ThreadFields() {}

  public static void initialize() {
    hasHolder = Runtime.version().feature() >= 19;
    contextOffset = Jdk.offset(Thread.class, Names.THREAD_CONTEXT);
    interruptedOffset = Jdk.offset(Thread.class, "interrupted");
    stateOffset = Jdk.offset(Thread.class, Names.THREAD_STATE);
  }

  /** Returns whether some fields of a thread are in an object of their own, as from JDK 19 on. */
  public static boolean hasHolder() {
    return hasHolder;
  }

  /** Returns the object that has a thread's task, priority and status. */
  public static Object holderOf(Thread thread) {
    return hasHolder ? Jdk.get(thread, Thread.class, "holder") : thread;
  }

  public static long offsetInHolder(Thread thread, String field) {
    return Jdk.offset(hasHolder ? holderOf(thread).getClass() : Thread.class, field);
  }

  /** Returns the shared state of a thread, or null if it has not been shared. */
  @ForceInline
  public static Object stateOf(Thread thread) {
    return stateOffset == 0 ? null : U.getReferenceVolatile(thread, stateOffset);
  }

  public static void setState(Thread thread, Object state) {
    U.putReferenceVolatile(thread, stateOffset, state);
  }

  @ForceInline
  static Object contextOf(Thread thread) {
    return contextOffset == 0 ? null : U.getReferenceVolatile(thread, contextOffset);
  }

  @ForceInline
  static Object ownContext() {
    return U.getReference(Thread.currentThread(), contextOffset);
  }

  /** Returns whether the JVM has a thread in a wait set, and has not notified it yet. */
  static boolean isInWaitSet(Thread thread) {
    return (statusOf(thread) & IN_OBJECT_WAIT) != 0;
  }

  /** Returns whether a thread is waiting to enter one of the JVM's monitors. */
  static boolean isBlocked(Thread thread) {
    return (statusOf(thread) & BLOCKED_ON_MONITOR_ENTER) != 0;
  }

  static boolean isSleeping(Thread thread) {
    return (statusOf(thread) & SLEEPING) != 0;
  }

  /** Returns whether a thread is in the JVM's own sleep, wait or park. */
  static boolean isWaiting(Thread thread) {
    return (statusOf(thread) & WAITING) != 0;
  }

  private static int statusOf(Thread thread) {
    return U.getIntVolatile(holderOf(thread), offsetInHolder(thread, "threadStatus"));
  }

  static void setContextIfAbsent(Thread thread, Object context) {
    U.compareAndSetReference(thread, contextOffset, null, context);
  }

  public static void setInterrupted(Thread thread, boolean isInterrupted) {
    U.putBooleanVolatile(thread, interruptedOffset, isInterrupted);
  }

  /** Reads the interrupt status without calling a method that a subclass can override. */
  public static boolean isInterrupted(Thread thread) {
    return U.getBooleanVolatile(thread, interruptedOffset);
  }
}
