package bench;

import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.SplittableRandom;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CyclicBarrier;
import java.util.concurrent.FutureTask;
import java.util.stream.Collectors;
import java.util.stream.IntStream;

/** Two threads use one {@code ConcurrentHashMap}, with 99 % reads of uniformly random keys. */
public final class SharedMap {
  static final int KEYS = 10_000;
  private static final long PHASE_NANOS = 4_000_000_000L;

  public static void main(String[] args) throws Exception {
    Map<Integer, Long> map = new ConcurrentHashMap<>(initialEntries());
    Set<Long> pids = ConcurrentHashMap.newKeySet();
    CyclicBarrier start = new CyclicBarrier(2);
    List<FutureTask<Double>> rates = new ArrayList<>();
    for (int i = 0; i < 2; i++) {
      int seed = i;
      rates.add(
          new FutureTask<>(
              () -> {
                pids.add(ProcessHandle.current().pid());
                start.await();
                return rate(map, seed);
              }));
      new Thread(rates.get(i)).start();
    }
    double rate = rates.get(0).get() + rates.get(1).get();
    new Result("map", 1 / rate, map.size(), pids.size()).print();
  }

  static Map<Integer, Long> initialEntries() {
    return IntStream.range(0, KEYS)
        .boxed()
        .collect(Collectors.toMap(key -> key, key -> (long) key));
  }

  /** Returns the calling thread's operations per nanosecond after warm-up. */
  static double rate(Map<Integer, Long> map, int seed) {
    SplittableRandom random = new SplittableRandom(seed);
    phase(map, random);
    return phase(map, random);
  }

  private static double phase(Map<Integer, Long> map, SplittableRandom random) {
    long start = System.nanoTime();
    long operations = 0;
    do {
      batch(map, random, operations);
      operations += 100;
    } while (System.nanoTime() - start < PHASE_NANOS);
    return (double) operations / (System.nanoTime() - start);
  }

  /** Performs 99 reads and one write. Every value is congruent to its key. */
  private static void batch(Map<Integer, Long> map, SplittableRandom random, long version) {
    for (int i = 0; i < 99; i++) {
      int key = random.nextInt(KEYS);
      if (map.get(key) % KEYS != key) {
        throw new IllegalStateException("wrong value for key " + key);
      }
    }
    int key = random.nextInt(KEYS);
    map.put(key, version * KEYS + key);
  }
}
