package scenarios;

import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Executors;
import java.util.concurrent.ForkJoinPool;
import java.util.stream.IntStream;

/** Prints the sizes of the JDK's pools, and has a parallel stream use every processor at once. */
public final class PoolSizes {
  private PoolSizes() {}

  public static void main(String[] args) {
    int processors = Runtime.getRuntime().availableProcessors();
    System.out.println("processors " + processors);
    System.out.println("common " + ForkJoinPool.getCommonPoolParallelism());
    System.out.println("new " + new ForkJoinPool().getParallelism());
    System.out.println(
        "stealing " + ((ForkJoinPool) Executors.newWorkStealingPool()).getParallelism());
    Set<Long> processes = ConcurrentHashMap.newKeySet();
    Meeting meeting = new Meeting(processors);
    IntStream.range(0, processors)
        .parallel()
        .forEach(element -> {
          processes.add(ProcessHandle.current().pid());
          meeting.attend();
        });
    System.out.println("processes " + processes.size());
  }

  /**
   * Unlike with the JDK's barriers, the pool cannot tell that a worker waits, and adds no other.
   */
  private static final class Meeting {
    private int missing;

    Meeting(int threads) {
      missing = threads;
    }

    synchronized void attend() {
      missing--;
      notifyAll();
      try {
        while (missing > 0) {
          wait();
        }
      } catch (InterruptedException e) {
        throw new AssertionError(e);
      }
    }
  }
}
