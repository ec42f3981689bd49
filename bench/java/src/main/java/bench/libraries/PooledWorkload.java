package bench.libraries;

import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;

/** A workload whose rounds consist of one task for each thread of a pool. */
abstract class PooledWorkload extends Workload {
  private final ExecutorService pool = Executors.newFixedThreadPool(THREADS);

  /** Does the work of one thread, and returns its checksum. */
  abstract long part(int index) throws Exception;

  @Override
  public final long round() throws Exception {
    List<Future<Long>> parts = new ArrayList<>();
    for (int i = 0; i < THREADS; i++) {
      int index = i;
      parts.add(
          pool.submit(
              () -> {
                recordProcess();
                return part(index);
              }));
    }
    long checksum = 0;
    for (Future<Long> part : parts) {
      checksum = checksum * 31 + part.get();
    }
    return checksum;
  }

  @Override
  public void close() {
    pool.shutdown();
  }
}
