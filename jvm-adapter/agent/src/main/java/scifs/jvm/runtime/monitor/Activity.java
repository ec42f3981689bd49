package scifs.jvm.runtime.monitor;

import scifs.jvm.runtime.Native;

/**
 * Counts how often a thread communicates, to decide where threads like it should run. Only the
 * thread itself writes these fields. Others read them without synchronization, as statistics.
 */
public final class Activity {
  /** The times that the thread has called or woken another JVM, or has fetched its changes. */
  public long exchanges;

  /** The classes that the thread has loaded, and the objects that it has had to ask for. */
  public long fetches;

  /** The calls and hand-overs that would be exchanges if the thread ran in another JVM. */
  public long handovers;

  /** The kernel's ID of the thread, or zero until the thread has called {@link #identify}. */
  public int kernelId;

  Activity() {}

  public void countExchange() {
    identify();
    exchanges++;
  }

  public void countHandover() {
    identify();
    handovers++;
  }

  /**
   * Only the thread itself may call this. A subclass of {@code Thread} runs none of the adapter's
   * code when it starts, so there are several places that do.
   */
  public void identify() {
    if (kernelId == 0) {
      kernelId = Native.kernelThreadId();
    }
  }
}
