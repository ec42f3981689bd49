package bench;

/**
 * Plurix's experiment: allocating objects that other nodes can reach. The main thread stores each
 * new object in an array that a remote worker has. Objects become shared only when the thread
 * synchronizes, so each batch ends with a task that uses one of them on the worker.
 */
public final class SharedAllocation {
  private static final int MILLIS = 2000;
  private static final int OBJECTS = 100_000;

  private SharedAllocation() {}

  private record Point(long x, long y) {}

  public static void main(String[] args) throws Exception {
    Point[] points = new Point[OBJECTS];
    try (RemoteWorkers worker = new RemoteWorkers(1)) {
      Timing.Operation batch =
          () -> {
            fill(points);
            worker.run(() -> points[OBJECTS - 1].x());
          };
      double nanos = Timing.steadyState(MILLIS, batch);
      long checksum = worker.run(() -> sum(points));
      new Result("allocation", nanos / OBJECTS, checksum, worker.processes()).print();
    }
  }

  private static void fill(Point[] points) {
    for (int i = 0; i < points.length; i++) {
      points[i] = new Point(i, 2L * i);
    }
  }

  private static long sum(Point[] points) {
    long sum = 0;
    for (Point point : points) {
      sum += point.x() + point.y();
    }
    return sum;
  }
}
