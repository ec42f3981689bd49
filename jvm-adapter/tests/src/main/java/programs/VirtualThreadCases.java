package programs;

import static programs.Suite.compute;
import static programs.Suite.parallel;
import static programs.Suite.print;
import static programs.Suite.remotely;
import static programs.Suite.start;
import static programs.Suite.thrown;

import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.locks.Lock;
import java.util.concurrent.locks.ReentrantLock;

/** Virtual threads that use shared objects. Before JDK 21, platform threads stand in for them. */
public final class VirtualThreadCases {
  public static void main(String[] args) throws Exception {
    Suite.run(VirtualThreadCases.class, args);
  }

  private static final boolean AVAILABLE = Runtime.version().feature() >= 21;

  private static Thread startVirtual(Runnable task) throws Exception {
    return AVAILABLE
        ? (Thread) Thread.class.getMethod("startVirtualThread", Runnable.class).invoke(null, task)
        : start(new Thread(task));
  }

  private static ExecutorService newExecutor() throws Exception {
    return AVAILABLE
        ? (ExecutorService)
            Executors.class.getMethod("newVirtualThreadPerTaskExecutor").invoke(null)
        : Executors.newCachedThreadPool();
  }

  public static void remainVirtual() throws Exception {
    Thread[] seen = new Thread[1];
    Thread thread = compute(() -> startVirtual(() -> seen[0] = Thread.currentThread()));
    thread.join();
    print(
        seen[0] == thread,
        AVAILABLE ? Thread.class.getMethod("isVirtual").invoke(thread) : "platform");
  }

  public static void monitorsAndLocks() {
    int[] counters = new int[2];
    Lock lock = new ReentrantLock();
    Runnable task =
        () -> {
          synchronized (counters) {
            counters[0]++;
          }
          lock.lock();
          counters[1]++;
          lock.unlock();
        };
    parallel(
        4,
        id -> {
          List<Thread> threads = new ArrayList<>();
          for (int i = 0; i < 8; i++) {
            threads.add(startVirtual(task));
          }
          for (Thread thread : threads) {
            thread.join();
          }
        });
    print(counters);
  }

  public static void blockedThreadsReleaseTheirCarriers() throws Exception {
    CountDownLatch arrived = new CountDownLatch(40);
    Callable<Long> task =
        () -> {
          arrived.countDown();
          arrived.await();
          return arrived.getCount();
        };
    remotely(arrived::getCount);
    ExecutorService executor = newExecutor();
    print(executor.invokeAll(Collections.nCopies(40, task)).size(), compute(arrived::getCount));
    executor.shutdown();
  }

  public static void interruptedRemotely() throws Exception {
    BlockingQueue<String> queue = compute(LinkedBlockingQueue::new);
    Thread thread = startVirtual(() -> print(thrown(queue::take)));
    remotely(thread::interrupt);
    thread.join();
  }

  public static void wokenRemotely() throws Exception {
    CompletableFuture<String> future = new CompletableFuture<>();
    Thread thread = startVirtual(() -> print(future.join()));
    Thread.sleep(20);
    remotely(() -> future.complete("woken"));
    thread.join();
  }
}
