package scifs.jvm.job;

import java.util.concurrent.locks.LockSupport;
import scifs.jvm.patch.Intercept;
import scifs.jvm.patch.OnEntry;
import scifs.jvm.patch.OnReturn;
import scifs.jvm.patch.Redirect;
import scifs.jvm.runtime.Native;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.heap.ServiceThread;
import scifs.jvm.runtime.mirror.Coherence;
import scifs.jvm.runtime.mirror.Services;
import scifs.jvm.runtime.monitor.Parker;

/** Makes the exit of rank 0 that of the job. */
public final class Exit {
  private static volatile boolean isLeaving;
  private static volatile boolean hasSynced;

  private Exit() {}

  /** Keeps rank 0 running until the last thread that is not a daemon has ended in any JVM. */
  static void keepAlive() {
    Threads.count(Thread.currentThread());
    Thread keeper = new ServiceThread("scifs-keep-alive", Job.current().threads::awaitLast);
    keeper.setDaemon(false);
    keeper.start();
  }

  /** Ends another rank after the job has ended. This deletes its temporary files. */
  static void leave() {
    isLeaving = true;
    System.exit(0);
  }

  public static boolean isForwarded() {
    return Job.rank() > 0 && !isLeaving;
  }

  @Intercept(value = "java/lang/Runtime.exit", when = "isForwarded")
  public static void exit(Runtime runtime, int status) {
    forward(() -> Runtime.getRuntime().exit(status));
  }

  @Intercept(value = "java/lang/Runtime.halt", when = "isForwarded")
  public static void halt(Runtime runtime, int status) {
    forward(() -> Runtime.getRuntime().halt(status));
  }

  private static void forward(Runnable exit) {
    try {
      Job.first()
          .post(() -> {
            exit.run();
            return null;
          });
    } catch (OutOfMemoryError e) {
      throw failForLackOfMemory();
    }
    while (true) {
      Thread.interrupted();
      LockSupport.park();
    }
  }

  @Redirect(value = "java/lang/Runtime.addShutdownHook", applicationOnly = true)
  public static void addShutdownHook(Runtime runtime, Thread hook) {
    Job.first()
        .call(() -> {
          Runtime.getRuntime().addShutdownHook(hook);
          return null;
        });
  }

  @Redirect(value = "java/lang/Runtime.removeShutdownHook", applicationOnly = true)
  public static boolean removeShutdownHook(Runtime runtime, Thread hook) {
    return Job.first().call(() -> Runtime.getRuntime().removeShutdownHook(hook));
  }

  @OnEntry("java/lang/Shutdown.halt(")
  @OnReturn("java/lang/Shutdown.shutdown")
  public static void finish() {
    if (!Job.isActive()) {
      return;
    }
    // An exception would keep the JVM from halting.
    try {
      if (Job.rank() == 0) {
        finishJob();
      }
      // HotSpot delays its exit by 300 ms if any thread is in native code.
      Services.stop();
      Parker.leaveNativeCode();
      Native.stopAwaitingPhases();
    } catch (OutOfMemoryError e) {
      throw failForLackOfMemory();
    } catch (Throwable e) {
      throw ServiceThread.fail("the JVM cannot exit in order", e);
    }
  }

  private static void finishJob() {
    PlacementRule.warnAboutUnused();
    Chatter.finish();
    Job.current().console.finish();
    // Any other heap ends with the job, so its last changes need no room.
    if (Job.hasLastingHeap()) {
      Job.current().unbind();
      Coherence.publish();
      // A restartable job replicates all its files when it succeeds.
      if (!Native.isRestartable() && !hasSynced) {
        Native.syncBeforeExit();
        hasSynced = true;
      }
    }
  }

  private static Error failForLackOfMemory() {
    return Heap.fail(
        "the JVM cannot exit in order, because memory has run out; raise -Xmx or --heap");
  }
}
