package scifs.jvm.job;

import scifs.jvm.patch.Redirect;

/**
 * Gives {@code System.nanoTime} the same origin on all hosts, because programs and executors share
 * deadlines. It is as accurate as the hosts' real-time clocks.
 */
public final class Clock {
  /** Smaller differences are measurement errors, as they are between JVMs on one host. */
  private static final long TOLERANCE_NANOS = 5_000_000;

  private static long offset;

  private Clock() {}

  /** Returns the real time, in nanoseconds, at which the monotonic clock was zero. */
  static long origin() {
    long origin = Long.MIN_VALUE;
    // A delay between the two readings lowers the result.
    for (int i = 0; i < 8; i++) {
      origin = Math.max(origin, System.currentTimeMillis() * 1_000_000 - System.nanoTime());
    }
    return origin;
  }

  static void synchronize(long jobOrigin) {
    long difference = origin() - jobOrigin;
    offset = Math.abs(difference) < TOLERANCE_NANOS ? 0 : difference;
  }

  @Redirect("java/lang/System.nanoTime")
  public static long nanoTime() {
    return System.nanoTime() + offset;
  }
}
