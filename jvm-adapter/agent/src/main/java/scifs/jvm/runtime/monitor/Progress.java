package scifs.jvm.runtime.monitor;

import scifs.jvm.runtime.Native;

/**
 * Measures how long a thread has run the application's code, as opposed to being <em>stalled</em>
 * in the adapter. Only the thread itself changes this.
 */
public final class Progress {
  private final Activity activity;
  private final long createdAt = System.nanoTime();

  /** The number of nested stalls. */
  private volatile int depth;

  /** The CPU time of all stalls that have ended. */
  private volatile long stalledNanos;

  private long stallStart;

  Progress(Activity activity) {
    this.activity = activity;
  }

  /** The caller must end the stall in a {@code finally} block. */
  public void beginStall() {
    if (depth == 0) {
      activity.identify();
      stallStart = Native.threadCpuNanos(activity.kernelId);
    }
    depth++;
  }

  public void endStall() {
    if (depth == 1) {
      stalledNanos += Native.threadCpuNanos(activity.kernelId) - stallStart;
    }
    depth--;
  }

  /** Returns the thread's CPU time outside stalls, or -1 during one. */
  public long ownNanos() {
    long stalled = stalledNanos;
    long total = Native.threadCpuNanos(activity.kernelId);
    return depth > 0 || stalled != stalledNanos ? -1 : Math.max(0, total - stalled);
  }

  public long ageNanos() {
    return System.nanoTime() - createdAt;
  }
}
