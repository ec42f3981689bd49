package bench.libraries;

import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Executor;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;

/**
 * A workload that gives any number of tasks to a fixed pool. Unlike {@link PooledWorkload}, it does
 * not record where they run, because keeping them in one JVM can be the best choice.
 */
abstract class TaskWorkload extends Workload {
  /** One of the tasks of a round. */
  interface Task {
    /** Does the part of the work that has this index, and returns its checksum. */
    long run(int index) throws Exception;
  }

  private final ExecutorService pool = Executors.newFixedThreadPool(THREADS);

  /** Returns the pool, for a library that creates its own tasks. */
  final Executor pool() {
    return pool;
  }

  /** Runs a task for each index below {@code count}, and combines their checksums. */
  final long runTasks(int count, Task task) throws InterruptedException, ExecutionException {
    List<Callable<Long>> calls = new ArrayList<>();
    for (int i = 0; i < count; i++) {
      int index = i;
      calls.add(() -> task.run(index));
    }
    long checksum = 0;
    for (Future<Long> result : pool.invokeAll(calls)) {
      checksum = checksum * 31 + result.get();
    }
    return checksum;
  }

  @Override
  public final void close() {
    pool.shutdown();
  }
}
