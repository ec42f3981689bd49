package scenarios;

import java.util.ArrayList;
import java.util.List;
import java.util.Set;
import java.util.TreeSet;
import java.util.concurrent.Callable;
import java.util.concurrent.CyclicBarrier;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import scifs.Cluster;

/**
 * Prints the ranks of several groups of threads. Only those of the first use the C library of
 * {@code ChatterTest} much, and nothing loads it before they have started.
 */
public final class NativeWorkers {
  private static final int THREADS = 4;

  private static final class Library {
    static {
      System.load(System.getProperty("library"));
    }

    static native int next(int number);
  }

  public static void main(String[] args) throws Exception {
    System.out.println("calling " + inNewPool(() -> count(1_000_000)));
    System.out.println("computing " + inNewPool(() -> count(10)));
    CyclicBarrier all = new CyclicBarrier(THREADS);
    System.out.println("waiting " + inNewPool(all::await));
    System.out.println("named " + inThreadsWithSitesOfTheirOwn());
  }

  private static int count(int calls) {
    int number = 0;
    while (number < calls) {
      number = Library.next(number);
    }
    return number;
  }

  private static Set<Integer> inThreadsWithSitesOfTheirOwn() throws Exception {
    List<String> names = List.of("north", "east", "south", "west", "up", "down");
    CyclicBarrier all = new CyclicBarrier(names.size());
    List<Future<Integer>> futures = new ArrayList<>();
    for (String name : names) {
      FutureTask<Integer> task = new FutureTask<>(() -> rankAfter(all::await));
      futures.add(task);
      new Thread(task, name).start();
    }
    return resultsOf(futures);
  }

  private static int rankAfter(Callable<?> work) throws Exception {
    work.call();
    return Cluster.node();
  }

  /** A new pool starts a thread for each of the tasks. */
  private static Set<Integer> inNewPool(Callable<?> work) throws Exception {
    ExecutorService pool = Executors.newFixedThreadPool(THREADS);
    List<Future<Integer>> futures = new ArrayList<>();
    for (int i = 0; i < THREADS; i++) {
      futures.add(pool.submit(() -> rankAfter(work)));
    }
    pool.shutdown();
    return resultsOf(futures);
  }

  private static Set<Integer> resultsOf(List<Future<Integer>> futures) throws Exception {
    Set<Integer> ranks = new TreeSet<>();
    for (Future<Integer> future : futures) {
      ranks.add(future.get());
    }
    return ranks;
  }
}
