package scenarios;

import java.lang.management.ManagementFactory;
import java.lang.management.ThreadMXBean;
import java.nio.channels.Pipe;
import java.util.ArrayList;
import java.util.List;
import java.util.Set;
import java.util.TreeSet;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import java.util.concurrent.LinkedBlockingQueue;
import scifs.Cluster;

/**
 * Prints the ranks of an idle timer and of two groups of threads, whose names differ only in their
 * numbers. The argument then selects the work of the first group. Tiny tasks and calls never end.
 */
public final class Chatty {
  private static final int THREADS = 2;
  private static final long LARGE_TASK_NANOS = 1_500_000_000;

  public static void main(String[] args) throws Exception {
    CompletableFuture<Integer> timer = new CompletableFuture<>();
    // The name has a hash, as those of many libraries have.
    String name = "timer@" + Long.toHexString(System.nanoTime() << 4);
    new Thread(() -> timer.complete(Cluster.node()), name).start();
    Team handlers = new Team("team-1");
    Team workers = new Team("team-2");
    handlers.threads.forEach(Thread::start);
    workers.threads.forEach(Thread::start);
    System.out.println("timer " + timer.get());
    System.out.println("handlers " + onEachThread(handlers, Cluster::node));
    System.out.println("workers " + onEachThread(workers, Cluster::node));
    switch (args[0]) {
      case "tiny" -> {
        // On a busy machine, workers that have hardly begun would count as idle for a while.
        onEachThread(workers, () -> compute(LARGE_TASK_NANOS));
        workers.submitToEach(() -> compute(Long.MAX_VALUE));
        while (true) {
          onEachThread(handlers, () -> 0);
        }
      }
      case "calls" -> {
        Pipe.SourceChannel channel = Pipe.open().source();
        onEachThread(handlers, () -> callForever(channel));
      }
      case "large" -> onEachThread(handlers, () -> compute(LARGE_TASK_NANOS));
      default -> {}
    }
    handlers.end();
    workers.end();
  }

  /** The workers of the JDK's pools would not be placed like threads. */
  private static final class Team {
    final List<Thread> threads = new ArrayList<>();
    private final List<BlockingQueue<Runnable>> queues = new ArrayList<>();

    Team(String name) {
      for (int i = 0; i < THREADS; i++) {
        BlockingQueue<Runnable> queue = new LinkedBlockingQueue<>();
        queues.add(queue);
        threads.add(new Thread(() -> serve(queue), name + "-thread-" + i));
      }
    }

    private static void serve(BlockingQueue<Runnable> queue) {
      try {
        while (true) {
          queue.take().run();
        }
      } catch (InterruptedException e) {
        // The team has ended.
      }
    }

    List<Future<Integer>> submitToEach(Callable<Integer> task) {
      List<Future<Integer>> futures = new ArrayList<>();
      for (BlockingQueue<Runnable> queue : queues) {
        FutureTask<Integer> future = new FutureTask<>(task);
        queue.add(future);
        futures.add(future);
      }
      return futures;
    }

    void end() {
      threads.forEach(Thread::interrupt);
    }
  }

  private static Set<Integer> onEachThread(Team team, Callable<Integer> task) throws Exception {
    Set<Integer> results = new TreeSet<>();
    for (Future<Integer> future : team.submitToEach(task)) {
      results.add(future.get());
    }
    return results;
  }

  private static int callForever(Pipe.SourceChannel channel) throws InterruptedException {
    while (channel.isBlocking()) {
      if (Cluster.node() == 0) {
        Thread.sleep(1000);
      }
    }
    return 0;
  }

  private static int compute(long cpuNanos) {
    ThreadMXBean threads = ManagementFactory.getThreadMXBean();
    long value = 1;
    while (threads.getCurrentThreadCpuTime() < cpuNanos) {
      for (int i = 0; i < 1_000_000; i++) {
        value = value * 6364136223846793005L + i;
      }
    }
    return (int) value;
  }
}
