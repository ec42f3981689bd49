package scifs.jvm.runtime.monitor;

import static scifs.jvm.runtime.heap.Heap.U;

import java.util.ArrayList;
import java.util.List;
import jdk.internal.misc.Unsafe;
import jdk.internal.vm.annotation.DontInline;
import jdk.internal.vm.annotation.ForceInline;
import scifs.jvm.patch.Bridge;
import scifs.jvm.runtime.CalledByC1;
import scifs.jvm.runtime.Native;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.object.Addresses;
import scifs.jvm.runtime.object.Marks;

/**
 * Lets one thread publish or share objects while others are using them.
 *
 * <p>A store is recorded only if its object is shared and not dirty yet, and compiled code may have
 * tested that long ago. A store can thus go unrecorded after an object has been shared or cleaned.
 * Either starts a new <em>epoch</em>. A thread <em>polls</em> the epoch before each release, even
 * one on a local object, and its tests are fresh afterwards. If it has missed an epoch, it reports
 * a <em>lag</em>, and the next publication inspects the objects of the missed epochs again.
 *
 * <p>A volatile or atomic store to a local object must not overlap the copying of that object, so
 * it is enclosed in {@link #open} and {@link #close}.
 */
public final class Epochs {
  /** Stands for the absence of a lag, and for the epoch of a thread that sleeps. */
  public static final long NEVER = Long.MAX_VALUE;

  private static volatile long current;

  /** The latest epoch that has made stores go unrecorded. */
  private static volatile long lastHazard;

  /** The oldest epoch that a thread has left since the last publication. */
  private static volatile long lag = NEVER;

  /** The threads that have polled and have not exited. It is replaced under this class's lock. */
  private static volatile ThreadContext[] threads = {};

  /** The latest epoch in which a thread has exited. */
  private static volatile long lastExit;

  private Epochs() {}

  @ForceInline
  public static long current() {
    return current;
  }

  /** Returns whether the current thread has polled in this epoch. */
  @ForceInline
  public static boolean isCurrent() {
    Unsafe u = Marks.unsafe;
    if (u == null) {
      return true;
    }
    ThreadContext context = ThreadContext.findOwn();
    // This only orders the compiled code. The processor's fence is in advance().
    u.storeFence();
    return context != null && context.epoch == current;
  }

  @CalledByC1
  public static void poll() {
    if (!isCurrent()) {
      catchUp();
    }
  }

  @DontInline
  private static ThreadContext catchUp() {
    ThreadContext context = ThreadContext.of(Thread.currentThread());
    if (context.epoch == ThreadContext.UNREGISTERED) {
      register(context);
    }
    context.activity.identify();
    // A stack overflow may have skipped a call of close().
    context.isBusy = false;
    long now = current;
    reportLag(context);
    context.epoch = now;
    return context;
  }

  private static void reportLag(ThreadContext context) {
    long epoch = context.safeEpoch();
    if (epoch < lastHazard) {
      lowerLag(epoch);
    }
  }

  private static synchronized void lowerLag(long epoch) {
    lag = Math.min(lag, epoch);
  }

  /**
   * Returns true if the caller may store to the local object, and must then call {@link #close}.
   */
  @CalledByC1
  public static boolean open(Object object) {
    Unsafe u = Marks.unsafe;
    if (u == null) {
      return true;
    }
    ThreadContext context = ThreadContext.findOwn();
    if (context != null) {
      context.isBusy = true;
      u.storeFence();
      if (context.epoch == current && Addresses.isLocal(object)) {
        return true;
      }
    }
    return openSlowly(object);
  }

  @DontInline
  private static boolean openSlowly(Object object) {
    ThreadContext context = ThreadContext.of(Thread.currentThread());
    while (true) {
      context.isBusy = false;
      if (Addresses.isShared(object)) {
        return false;
      }
      Addresses.awaitThaw(object);
      catchUp();
      context.isBusy = true;
      U.storeFence();
      if (context.epoch == current && Addresses.isLocal(object)) {
        return true;
      }
      // The thread that has frozen an object has not copied it yet if it runs the JDK's code.
      if (Thread.holdsLock(Heap.LOCK) && !Addresses.isShared(object)) {
        return true;
      }
    }
  }

  @CalledByC1
  public static void close() {
    Unsafe u = Marks.unsafe;
    ThreadContext context = u == null ? null : ThreadContext.findOwn();
    if (context != null) {
      u.storeFence();
      context.isBusy = false;
    }
  }

  /** Makes a thread known before it runs any code. */
  public static synchronized void register(ThreadContext context) {
    if (context.epoch == ThreadContext.UNREGISTERED) {
      context.epoch = current;
      ThreadContext[] more = new ThreadContext[threads.length + 1];
      System.arraycopy(threads, 0, more, 0, threads.length);
      more[threads.length] = context;
      threads = more;
    }
  }

  /** Forgets a thread that stores nothing any more. */
  public static synchronized void unregister(ThreadContext context) {
    reportLag(context);
    lastExit = current;
    ThreadContext[] all = threads;
    for (int i = 0; i < all.length; i++) {
      if (all[i] == context) {
        ThreadContext[] fewer = new ThreadContext[all.length - 1];
        System.arraycopy(all, 0, fewer, 0, i);
        System.arraycopy(all, i + 1, fewer, i, fewer.length - i);
        threads = fewer;
      }
    }
  }

  public static ThreadContext[] threads() {
    return threads;
  }

  /** Declares that the current thread stores nothing until {@link #wakeUp}, so it cannot lag. */
  public static void fallAsleep(ThreadContext context) {
    poll();
    context.activity.identify();
    context.idleEpoch = NEVER;
  }

  public static void wakeUp(ThreadContext context) {
    context.idleEpoch = current;
  }

  @ForceInline
  public static boolean hasLag() {
    return lag != NEVER;
  }

  // The remaining methods require the heap's lock.

  /**
   * Starts an epoch. After one that is a hazard, the caller sees every store that a thread has made
   * before polling an earlier epoch, and no thread is storing to a frozen object in {@link #open}.
   */
  public static void advance(boolean isHazard, boolean hasFrozen) {
    ThreadContext own = catchUp();
    long next = current + 1;
    if (isHazard) {
      lastHazard = next;
    }
    current = next;
    own.epoch = next;
    if (isHazard) {
      Native.fenceAllThreads();
    }
    if (hasFrozen) {
      for (ThreadContext context : threads) {
        awaitClose(context);
      }
    }
  }

  private static void awaitClose(ThreadContext context) {
    // A stack overflow can skip the call of close(), but the thread then polls again or blocks.
    while (context.isBusy
        && context.epoch != current
        && context.idleEpoch != NEVER
        && !ThreadFields.isBlocked(context.thread)) {
      Thread.yield();
    }
    U.loadFence();
  }

  /**
   * Returns whether no other thread has stored anything in this epoch. Such threads also see all
   * that the caller has done so far, when they wake up.
   */
  public static boolean haveOthersSlept() {
    U.fullFence();
    for (ThreadContext context : threads) {
      // A thread that has woken up and fallen asleep again has polled in between.
      boolean hasSlept = context.idleEpoch == NEVER && context.epoch < current;
      if (!hasSlept && !context.isPassive && context.thread != Thread.currentThread()) {
        return false;
      }
    }
    // A thread that has exited is no longer in the list.
    return lastExit < current;
  }

  /** Returns the epoch after which objects must be inspected again, or {@link #NEVER}. */
  public static synchronized long takeLag() {
    long taken = lag;
    lag = NEVER;
    return taken;
  }

  /** Returns the latest epoch whose objects need never be inspected again. */
  public static long oldestSafe() {
    long oldest = current;
    for (ThreadContext context : threads) {
      oldest = Math.min(oldest, context.safeEpoch());
    }
    // A thread reports its lag before it leaves an epoch, so this must be read last.
    return Math.min(oldest, lag);
  }

  /**
   * Reports the lag of all threads on their behalf. Those in a native method, where a thread can
   * stay for ever, also leave their epoch: their tests are fresh when they return.
   */
  public static void pollForAll() {
    List<ThreadContext> lagging = lagging();
    if (lagging.isEmpty()) {
      return;
    }
    Thread[] dumped = new Thread[lagging.size()];
    long[] idleEpochs = new long[dumped.length];
    for (int i = 0; i < dumped.length; i++) {
      dumped[i] = lagging.get(i).thread;
      idleEpochs[i] = lagging.get(i).idleEpoch;
    }
    StackTraceElement[][] stacks = dumpThreads(dumped);
    for (int i = 0; i < dumped.length; i++) {
      reportLag(lagging.get(i));
      if (isIdle(stacks[i]) && idleEpochs[i] != NEVER) {
        lagging.get(i).replaceIdleEpoch(idleEpochs[i], current);
      }
    }
  }

  private static List<ThreadContext> lagging() {
    List<ThreadContext> lagging = new ArrayList<>();
    for (ThreadContext context : threads) {
      if (context.safeEpoch() < lastHazard) {
        lagging.add(context);
      }
    }
    return lagging;
  }

  /** Returns the other threads whose tests may be outdated. */
  static Thread[] laggingThreads() {
    List<Thread> others = new ArrayList<>();
    for (ThreadContext context : lagging()) {
      if (context.thread != Thread.currentThread()) {
        others.add(context.thread);
      }
    }
    return others.toArray(new Thread[0]);
  }

  static boolean isIdle(StackTraceElement[] stack) {
    return stack == null || stack.length == 0 || stack[0].isNativeMethod();
  }

  @Bridge("java/lang/Thread.dumpThreads")
  static native StackTraceElement[][] dumpThreads(Thread[] threads);
}
