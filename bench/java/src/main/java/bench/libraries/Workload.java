package bench.libraries;

import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;

/** A program around a library. It is constructed once, and then repeats the same work in rounds. */
public abstract class Workload implements AutoCloseable {
  static final int THREADS = 2;

  private final Set<Long> processes = ConcurrentHashMap.newKeySet();

  /** Returns a checksum, which is the same in every round. */
  public abstract long round() throws Exception;

  /** Counts the processes that have done some of the work. */
  public int processes() {
    return processes.size();
  }

  final void recordProcess() {
    processes.add(ProcessHandle.current().pid());
  }

  @Override
  public void close() {}
}
