package bench;

import java.util.ArrayList;
import java.util.List;

/** Times operations inside a workload's process. */
final class Timing {
  interface Operation {
    void run() throws Exception;
  }

  private static final int MIN_REPETITIONS = 3;

  /** Scales the time of a steady state. A variable reaches every JVM of a benchmark. */
  private static final long EFFORT_PERCENT =
      Long.parseLong(System.getenv().getOrDefault("SCIFS_BENCH_EFFORT", "100"));

  private Timing() {}

  static double nanos(Operation operation) throws Exception {
    long start = System.nanoTime();
    operation.run();
    return System.nanoTime() - start;
  }

  /** Warms up for {@code millis}, and returns the median in nanoseconds over as long again. */
  static double steadyState(int millis, Operation operation) throws Exception {
    repeat(millis, operation);
    return median(repeat(millis, operation));
  }

  private static List<Double> repeat(int millis, Operation operation) throws Exception {
    List<Double> times = new ArrayList<>();
    long deadline = System.nanoTime() + millis * 1_000_000L * EFFORT_PERCENT / 100;
    while (times.size() < MIN_REPETITIONS || System.nanoTime() < deadline) {
      times.add(nanos(operation));
    }
    return times;
  }

  static double median(List<Double> values) {
    return values.stream().sorted().toList().get(values.size() / 2);
  }
}
