package bench;

import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;

/** Threads that the options in {@link #PLACEMENT} put outside the process of {@code main}. */
final class RemoteWorkers implements AutoCloseable {
  static final String NAME = "remote";
  static final List<String> PLACEMENT = List.of("--place", NAME + "=1");

  private final List<ExecutorService> workers = new ArrayList<>();
  private final Set<Long> processes = new HashSet<>(Set.of(pid()));

  RemoteWorkers(int count) throws InterruptedException, ExecutionException {
    for (int i = 0; i < count; i++) {
      ExecutorService worker = Executors.newSingleThreadExecutor(task -> new Thread(task, NAME));
      long process = worker.submit(RemoteWorkers::pid).get();
      processes.add(process);
      workers.add(worker);
    }
  }

  private static long pid() {
    return ProcessHandle.current().pid();
  }

  /** Counts the processes of the workers and of {@code main}. */
  int processes() {
    return processes.size();
  }

  /** Runs a task on all workers at once, and returns the sum of the results. */
  long run(Callable<Long> task) throws InterruptedException, ExecutionException {
    List<Future<Long>> results = new ArrayList<>();
    for (ExecutorService worker : workers) {
      results.add(worker.submit(task));
    }
    long sum = 0;
    for (Future<Long> result : results) {
      sum += result.get();
    }
    return sum;
  }

  @Override
  public void close() {
    for (ExecutorService worker : workers) {
      worker.shutdown();
    }
  }
}
