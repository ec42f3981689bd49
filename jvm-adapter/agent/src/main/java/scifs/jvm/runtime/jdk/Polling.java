package scifs.jvm.runtime.jdk;

import java.lang.invoke.VarHandle;
import java.util.concurrent.locks.LockSupport;
import scifs.jvm.patch.OnEntry;
import scifs.jvm.patch.OnReturn;
import scifs.jvm.patch.Redirect;
import scifs.jvm.runtime.Native;
import scifs.jvm.runtime.mirror.Coherence;
import scifs.jvm.runtime.mirror.Peers;
import scifs.jvm.runtime.mirror.Sleeps;
import scifs.jvm.runtime.monitor.Asleep;
import scifs.jvm.runtime.monitor.ThreadContext;

/**
 * Exchanges changes with other JVMs where a program waits for a plain store to become visible. The
 * memory model promises nothing here, but programs rely on what real processors do.
 */
public final class Polling {
  /** Calls that follow each other more closely than this belong to one loop. */
  private static final long LOOP_GAP_NANOS = 20_000;

  /** Within a loop, publishing more often would take a processor from the threads that work. */
  private static final long INTERVAL_NANOS = 500_000;

  // A race on these only changes when stores are published.
  private static long lastCall;
  private static long lastExchange;

  private Polling() {}

  private static void publish() {
    if (Peers.exist()) {
      Coherence.publish();
      Native.publish();
    }
  }

  /**
   * A publication includes the stores of all threads. A thread that sleeps in a loop while others
   * work, like the main thread of MALLET, would pass on each of their intermediate results.
   */
  private static void publishUnlessCostly() {
    if (Coherence.isPublicationDue()) {
      publish();
    }
  }

  private static void publishInLoop() {
    long now = System.nanoTime();
    if (now - lastCall > LOOP_GAP_NANOS || now - lastExchange > INTERVAL_NANOS) {
      publishUnlessCostly();
      Coherence.catchUpWithFlags(false);
      now = System.nanoTime();
      lastExchange = now;
    }
    lastCall = now;
  }

  @Redirect(value = "java/lang/Thread.yield", applicationOnly = true)
  public static void yield() {
    publishInLoop();
    Thread.yield();
  }

  @Redirect(value = "java/lang/Thread.onSpinWait", applicationOnly = true)
  public static void onSpinWait() {
    publishInLoop();
    Thread.onSpinWait();
  }

  @Redirect(value = "java/util/concurrent/locks/LockSupport.parkNanos", applicationOnly = true)
  public static void parkNanos(long nanos) {
    publishInLoop();
    LockSupport.parkNanos(nanos);
    Coherence.catchUp();
  }

  /** Before JDK 21, this method is native and cannot have a hook. */
  @Redirect(value = "java/lang/Thread.sleep", applicationOnly = true)
  public static void sleep(long millis) throws InterruptedException {
    beforeSleeping();
    Asleep.sleep(millis);
    afterSleeping();
  }

  @OnEntry({"java/lang/Thread.sleep(JI)", "java/lang/Thread.sleep(Ljava/time/Duration;) since 19"})
  public static void beforeSleeping() {
    if (Peers.exist()) {
      publishUnlessCostly();
      ThreadContext.of(Thread.currentThread()).sleepStart = System.nanoTime();
    }
  }

  @OnReturn({"java/lang/Thread.sleep(JI)", "java/lang/Thread.sleep(Ljava/time/Duration;) since 19"})
  public static void afterSleeping() {
    if (Peers.exist()) {
      Sleeps.finish();
    }
  }

  @Redirect(
      value = {
        "java/lang/invoke/VarHandle.fullFence",
        "java/lang/invoke/VarHandle.releaseFence",
        "java/lang/invoke/VarHandle.storeStoreFence"
      },
      applicationOnly = true)
  public static void fence() {
    VarHandle.fullFence();
    beforeFence();
  }

  @Redirect(
      value = {
        "java/lang/invoke/VarHandle.acquireFence",
        "java/lang/invoke/VarHandle.loadLoadFence"
      },
      applicationOnly = true)
  @OnEntry("sun/misc/Unsafe.loadFence")
  public static void loadFence() {
    VarHandle.acquireFence();
    Coherence.catchUp();
  }

  @OnEntry({"sun/misc/Unsafe.fullFence", "sun/misc/Unsafe.storeFence"})
  public static void beforeFence() {
    publish();
    Coherence.catchUp();
  }
}
