package scenarios;

import java.lang.management.ManagementFactory;
import java.lang.management.ThreadMXBean;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import java.util.TreeSet;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CyclicBarrier;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.stream.IntStream;
import scifs.Cluster;

/**
 * Prints the ranks in which several kinds of tasks have run. {@code PoolTest} builds its library.
 */
public final class Pools {
  private static final int THREADS = 4;
  private static final int LONG_MILLIS = 100;
  private static final int LONG_TASKS = 16;

  private static final class Library {
    static {
      System.load(System.getProperty("library"));
    }

    static native int next(int number);
  }

  public static void main(String[] args) throws Exception {
    ExecutorService pool = Executors.newFixedThreadPool(THREADS);
    System.out.println("tiny " + ranks(pool, 20_000, Cluster::node));
    System.out.println("short " + ranks(pool, 800, () -> compute(1)));
    System.out.println("long " + ranks(pool, LONG_TASKS, () -> compute(LONG_MILLIS)));
    System.out.println("native " + ranks(pool, LONG_TASKS, Pools::callNativeCode));
    CyclicBarrier barrier = new CyclicBarrier(THREADS);
    System.out.println("phases " + ranks(pool, THREADS, () -> computeUntil(barrier)));
    System.out.println("futures " + ranksOfFutures(pool));
    System.out.println("stream " + ranksOfStream());
    System.out.println("serial " + ranksOneByOne(pool));
    pool.shutdown();
  }

  private static int compute(int millis) {
    ThreadMXBean threads = ManagementFactory.getThreadMXBean();
    long end = threads.getCurrentThreadCpuTime() + millis * 1_000_000L;
    while (threads.getCurrentThreadCpuTime() < end) {
      // Asking for the time is the work.
    }
    return Cluster.node();
  }

  private static int callNativeCode() {
    for (int number = 0; number < 2_000; ) {
      number = Library.next(number);
    }
    return compute(LONG_MILLIS);
  }

  /** None of these tasks ends before all have begun. */
  private static int computeUntil(CyclicBarrier barrier) throws Exception {
    compute(LONG_MILLIS);
    barrier.await();
    return Cluster.node();
  }

  private static Set<Integer> ranks(ExecutorService pool, int count, Callable<Integer> task)
      throws Exception {
    return resultsOf(pool.invokeAll(Collections.nCopies(count, task)));
  }

  private static Set<Integer> ranksOfFutures(ExecutorService pool) throws Exception {
    List<Future<Integer>> futures = new ArrayList<>();
    for (int i = 0; i < LONG_TASKS; i++) {
      futures.add(CompletableFuture.supplyAsync(() -> compute(LONG_MILLIS), pool));
    }
    return resultsOf(futures);
  }

  private static Set<Integer> ranksOfStream() {
    Set<Integer> ranks = new TreeSet<>();
    for (int round = 0; round < 4; round++) {
      IntStream parts = IntStream.range(0, LONG_TASKS / 2).parallel();
      ranks.addAll(parts.map(part -> compute(LONG_MILLIS)).boxed().toList());
    }
    return ranks;
  }

  /** A processor at home is free for each of these tasks. */
  private static Set<Integer> ranksOneByOne(ExecutorService pool) throws Exception {
    Set<Integer> ranks = new TreeSet<>();
    for (int i = 0; i < LONG_TASKS / 2; i++) {
      ranks.add(pool.submit(() -> compute(LONG_MILLIS)).get());
    }
    return ranks;
  }

  /** Ignores the few short tasks that leave after the machine has delayed one of them. */
  private static Set<Integer> resultsOf(List<Future<Integer>> futures) throws Exception {
    Map<Integer, Integer> counts = new TreeMap<>();
    for (Future<Integer> future : futures) {
      counts.merge(future.get(), 1, Integer::sum);
    }
    counts.values().removeIf(count -> count < futures.size() / 20);
    return counts.keySet();
  }
}
