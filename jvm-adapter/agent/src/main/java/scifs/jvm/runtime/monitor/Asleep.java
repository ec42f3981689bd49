package scifs.jvm.runtime.monitor;

import scifs.jvm.patch.Bridge;
import scifs.jvm.patch.Redirect;
import scifs.jvm.runtime.Native;
import scifs.jvm.runtime.heap.Heap;

/**
 * The waits during which a thread counts as asleep for {@link Epochs}. Otherwise each wakeup would
 * make the next publication inspect the blocks of all epochs that have passed meanwhile.
 */
public final class Asleep {
  private Asleep() {}

  /** Returns once {@link Parker#wake} is called with this thread's page, or for no reason. */
  public static void awaitWakeup(long page) {
    await(page + Parker.LOCAL, Long.MAX_VALUE);
  }

  /** Returns once {@link Parker#answer} is called, the time has passed, or for no reason. */
  public static void awaitAnswer(long page, long nanos) {
    await(page + Parker.ANSWER, nanos);
  }

  static void await(long word, long nanos) {
    ThreadContext context = ThreadContext.of(Thread.currentThread());
    Epochs.fallAsleep(context);
    try {
      Parker.await(word, nanos);
    } finally {
      Epochs.wakeUp(context);
    }
  }

  /** Parks a thread that only its own JVM can wake, like {@code Unsafe.park}. */
  public static void parkInJvm(ThreadContext context, boolean isAbsolute, long time) {
    Epochs.fallAsleep(context);
    try {
      Heap.U.park(isAbsolute, time);
    } finally {
      Epochs.wakeUp(context);
    }
  }

  /** Waits on the JVM's monitor of one of the adapter's own objects. */
  static void waitInJvm(Object monitor, long millis) throws InterruptedException {
    ThreadContext context = ThreadContext.of(Thread.currentThread());
    Epochs.fallAsleep(context);
    try {
      monitor.wait(millis);
    } finally {
      Epochs.wakeUp(context);
    }
  }

  public static void sleep(long millis) throws InterruptedException {
    ThreadContext context = ThreadContext.of(Thread.currentThread());
    Epochs.fallAsleep(context);
    try {
      Thread.sleep(millis);
    } finally {
      Epochs.wakeUp(context);
    }
  }

  /** The JDK's reference handler waits here nearly all the time. */
  @Redirect("java/lang/ref/Reference.waitForReferencePendingList")
  public static void awaitClearedReferences() {
    ThreadContext context = ThreadContext.find(Thread.currentThread());
    if (context == null) {
      waitForReferencePendingList();
      return;
    }
    Epochs.fallAsleep(context);
    try {
      waitForReferencePendingList();
    } finally {
      Epochs.wakeUp(context);
    }
  }

  @Bridge("java/lang/ref/Reference.waitForReferencePendingList")
  private static native void waitForReferencePendingList();

  /** Waits for one of the daemon's messages, like {@link Native#receive}. */
  public static byte[] receive(long subscription, long nanos) {
    ThreadContext context = ThreadContext.of(Thread.currentThread());
    Epochs.fallAsleep(context);
    try {
      return Native.receive(subscription, nanos);
    } finally {
      Epochs.wakeUp(context);
    }
  }
}
