package applications;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;

/**
 * What the programs have in common. Their standard output is deterministic. Standard error gets a
 * line {@code pid work PID} for each process that did some of the work.
 */
final class Work {
  interface Task<T> {
    T run(int worker) throws Exception;
  }

  static final int WORKERS = 4;

  private static final Set<Long> PROCESSES = ConcurrentHashMap.newKeySet();

  private Work() {}

  static void reportProcess() {
    long pid = ProcessHandle.current().pid();
    if (PROCESSES.add(pid)) {
      System.err.println("pid work " + pid);
    }
  }

  /** Reports the process, and keeps a library's pool from doing all its work on a few threads. */
  static void meet(CountDownLatch threads) {
    reportProcess();
    threads.countDown();
    try {
      threads.await();
    } catch (InterruptedException e) {
      throw new IllegalStateException(e);
    }
  }

  /** Runs a task once on each worker of a new pool, and returns the results. */
  static <T> List<T> inPool(Task<T> task) throws InterruptedException, ExecutionException {
    ExecutorService pool = Executors.newFixedThreadPool(WORKERS);
    List<Future<T>> futures = new ArrayList<>();
    for (int i = 0; i < WORKERS; i++) {
      int worker = i;
      futures.add(
          pool.submit(() -> {
            reportProcess();
            return task.run(worker);
          }));
    }
    pool.shutdown();
    List<T> results = new ArrayList<>();
    for (Future<T> future : futures) {
      results.add(future.get());
    }
    return results;
  }

  /** Prints enough about a log to show a lost, repeated or torn line, whatever their order. */
  static void summarize(Path log) throws IOException {
    List<String> lines = Files.readAllLines(log).stream().sorted().toList();
    System.out.println(lines.size() + " lines with hash " + lines.hashCode());
    System.out.println("first: " + lines.get(0));
    System.out.println("last: " + lines.get(lines.size() - 1));
  }
}
