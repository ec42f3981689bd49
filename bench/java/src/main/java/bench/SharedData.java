package bench;

import java.nio.ByteBuffer;
import java.security.MessageDigest;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.concurrent.Callable;
import java.util.concurrent.ConcurrentHashMap;

/**
 * A worker runs common loops on data that the main thread has created. No other thread uses the
 * data meanwhile, so all that the adapter adds is the barriers of shared objects.
 */
public final class SharedData {
  private static final int MILLIS = 700;

  private SharedData() {}

  public static void main(String[] args) throws Exception {
    try (RemoteWorkers worker = new RemoteWorkers(1)) {
      for (Loop loop : loops()) {
        // The first result does not depend on how often the loop is repeated afterwards.
        long checksum = worker.run(loop.body());
        long nanos = worker.run(() -> (long) Timing.steadyState(MILLIS, loop.body()::call));
        new Result(loop.name(), nanos, checksum, worker.processes()).print();
      }
    }
  }

  private record Loop(String name, Callable<Long> body) {}

  private static List<Loop> loops() {
    byte[] bytes = new byte[200_000];
    new Random(1).nextBytes(bytes);
    byte[] copy = bytes.clone();
    double[][] grid = new double[200][200];
    double[][] next = new double[200][200];
    Arrays.fill(grid[0], 100);
    int[] counts = new int[256];
    List<Integer> list = new ArrayList<>();
    Map<Integer, Integer> map = new ConcurrentHashMap<>();
    for (int key = 0; key < 20_000; key++) {
      map.put(key * 7919, key);
    }
    Random random = new Random(1);
    return List.of(
        new Loop("a stencil over double[][]", () -> relax(grid, next)),
        new Loop("Arrays.equals", () -> Arrays.equals(bytes, copy) ? 1L : 0L),
        new Loop("SHA-256", () -> (long) MessageDigest.getInstance("SHA-256").digest(bytes)[0]),
        new Loop("ByteBuffer.getInt", () -> sum(ByteBuffer.wrap(bytes))),
        new Loop("a histogram", () -> count(bytes, counts)),
        new Loop("ArrayList.add", () -> refill(list)),
        new Loop("ConcurrentHashMap.get", () -> lookUp(map)),
        new Loop("Random.nextInt", () -> draw(random)));
  }

  private static long relax(double[][] grid, double[][] next) {
    for (int i = 1; i < grid.length - 1; i++) {
      for (int j = 1; j < grid[i].length - 1; j++) {
        next[i][j] = (grid[i - 1][j] + grid[i + 1][j] + grid[i][j - 1] + grid[i][j + 1]) / 4;
      }
    }
    return (long) next[1][1];
  }

  private static long sum(ByteBuffer buffer) {
    long sum = 0;
    while (buffer.hasRemaining()) {
      sum += buffer.getInt();
    }
    return sum;
  }

  private static long count(byte[] bytes, int[] counts) {
    for (byte value : bytes) {
      counts[value & 0xff]++;
    }
    return counts[0];
  }

  private static long refill(List<Integer> list) {
    for (int round = 0; round < 20; round++) {
      list.clear();
      for (int i = 0; i < 500; i++) {
        list.add(i % 100);
      }
    }
    return list.size();
  }

  private static long lookUp(Map<Integer, Integer> map) {
    long sum = 0;
    for (int key = 0; key < map.size(); key++) {
      sum += map.get(key * 7919);
    }
    return sum;
  }

  private static long draw(Random random) {
    long sum = 0;
    for (int i = 0; i < 10_000; i++) {
      sum += random.nextInt();
    }
    return sum;
  }
}
