package scifs.jvm.job;

import scifs.jvm.runtime.Native;
import scifs.jvm.runtime.mirror.NamedObjects;
import scifs.jvm.runtime.monitor.SharedMonitors;
import scifs.jvm.runtime.monitor.Waiting;

/**
 * The checkpoints of a restartable job. One pauses all JVMs and copies the heap, so a restarted job
 * finds the heap as if its predecessor had been killed.
 */
final class Checkpoints {
  /** The name that is bound in every heap that has been saved. */
  private static final String SAVED = "java checkpoint";

  private Checkpoints() {}

  static void initialize() {
    if (!Native.isRestartable()) {
      return;
    }
    SharedMonitors.acceptAbandoned();
    if (NamedObjects.lookup(SAVED) != null) {
      Waiting.expectDeadWaiters();
    }
  }

  static void take() {
    NamedObjects.bind(SAVED, new Object(), false);
    // A thread may have entered a monitor that a JVM of this very job had abandoned. This call then
    // never returns, which keeps the damage out of the checkpoint.
    Job.callEverywhere(() -> null);
    System.out.flush();
    Job.first()
        .call(() -> {
          Job.current().console.drain();
          Native.checkpoint();
          return null;
        });
  }
}
