package bench;

import bench.libraries.Workload;
import java.time.Duration;
import java.util.LongSummaryStatistics;

/** Repeats the round of a workload for some time, and reports on its steady state. */
public final class SteadyRounds {
  /** The name of the result. */
  static final String STEADY = "steady";

  /** The share of the time that does not count, because the JVMs are still compiling. */
  private static final double WARM_UP = 0.6;

  private SteadyRounds() {}

  /**
   * Prints the mean time of the rounds that end in the last 40 % of the time, and closes the
   * workload. A median would hide the cost of collections that occur only in some rounds.
   */
  public static void run(Workload workload, int seconds) throws Exception {
    try (workload) {
      long duration = Duration.ofSeconds(seconds).toNanos();
      LongSummaryStatistics steady = new LongSummaryStatistics();
      long start = System.nanoTime();
      long checksum = workload.round();
      long elapsed = System.nanoTime() - start;
      // The first round loads the classes, so it never counts, even if it takes all of the time.
      do {
        long roundStart = elapsed;
        long result = workload.round();
        elapsed = System.nanoTime() - start;
        if (result != checksum) {
          throw new IllegalStateException(
              "the checksum changed from " + checksum + " to " + result);
        }
        if (elapsed >= WARM_UP * duration) {
          steady.accept(elapsed - roundStart);
        }
      } while (elapsed < duration);
      new Result(STEADY, steady.getAverage(), checksum, workload.processes()).print();
    }
  }
}
