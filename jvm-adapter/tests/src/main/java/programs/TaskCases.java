package programs;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.MINUTES;
import static programs.Suite.compute;
import static programs.Suite.failure;
import static programs.Suite.print;
import static programs.Suite.remotely;
import static programs.Suite.reportPid;
import static programs.Suite.thrown;
import static programs.Suite.until;

import java.lang.ref.WeakReference;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.CountedCompleter;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.ForkJoinPool;
import java.util.concurrent.ForkJoinTask;
import java.util.concurrent.ForkJoinWorkerThread;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.RecursiveAction;
import java.util.concurrent.Semaphore;
import java.util.concurrent.ThreadFactory;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicReference;
import java.util.concurrent.locks.LockSupport;
import java.util.concurrent.locks.ReentrantLock;
import java.util.concurrent.locks.ReentrantReadWriteLock;
import java.util.stream.Collectors;
import java.util.stream.IntStream;

/**
 * A task cannot tell whether it runs in the JVM of its worker. The tests force each task into
 * another, and check that with the processes that it reports.
 */
public final class TaskCases {
  private static final long HOME = Suite.pid();

  public static void main(String[] args) throws Exception {
    Suite.run(TaskCases.class, args);
  }

  /** Reports a task that has stayed home although there is another JVM. */
  private static void noteTask() {
    reportPid("threads");
    if (Suite.pid() == HOME && scifs.Cluster.size() > 1) {
      print("FAILED: a task has stayed home");
    }
  }

  /** A pool with one worker, which ends when the pool is closed. */
  static class Pool extends ThreadPoolExecutor implements AutoCloseable {
    final Thread worker;

    Pool() {
      this(Thread::new);
    }

    Pool(ThreadFactory factory) {
      super(1, 1, 0, MINUTES, new LinkedBlockingQueue<>());
      AtomicReference<Thread> created = new AtomicReference<>();
      setThreadFactory(loop -> {
        Thread thread = factory.newThread(loop);
        created.compareAndSet(null, thread);
        return thread;
      });
      prestartCoreThread();
      worker = created.get();
    }

    <T> Future<T> start(Callable<T> task) {
      return submit(() -> {
        noteTask();
        return task.call();
      });
    }

    <T> T call(Callable<T> task) throws Exception {
      return start(task).get();
    }

    @Override
    public void close() {
      shutdown();
      Suite.join(worker);
    }
  }

  static final class Tagged extends Thread {
    int runs;
    int tasks;

    Tagged(Runnable loop) {
      super(loop, "tagged");
    }

    @Override
    public synchronized void run() {
      runs++;
      super.run();
    }
  }

  public static void currentThreadIsTheWorker() throws Exception {
    Pool pool = new Pool(Tagged::new);
    Tagged worker = (Tagged) pool.worker;
    long id = worker.getId();
    for (int i = 0; i < 3; i++) {
      print(
          pool.call(() -> {
            Tagged self = (Tagged) Thread.currentThread();
            self.tasks++;
            self.setName(self.getName() + "+");
            return List.of(self == worker, self.getId() == id, self.getState(), self.isAlive());
          }));
    }
    pool.close();
    print(worker.runs, worker.tasks, worker.getName(), worker.getState());
  }

  public static void workersAreListedInEveryJvm() throws Exception {
    ThreadGroup group = new ThreadGroup("workers");
    try (Pool used = new Pool(loop -> new Thread(group, loop, "used"));
        Pool idle = new Pool(loop -> new Thread(group, loop, "idle"))) {
      print(
          used.call(() -> {
            Thread[] threads = new Thread[4];
            int count = Thread.currentThread().getThreadGroup().enumerate(threads);
            return Arrays.stream(threads, 0, count).map(Thread::getName).sorted().toList();
          }));
      print(group.activeCount(), idle.worker.isAlive());
    }
  }

  public static void variablesFollowTheWorker() throws Exception {
    ThreadLocal<List<String>> log = ThreadLocal.withInitial(ArrayList::new);
    ThreadLocal<String> removed = new ThreadLocal<>();
    ThreadLocal<String> created = new ThreadLocal<>();
    List<Object> afterwards = new CopyOnWriteArrayList<>();
    Pool pool =
        new Pool() {
          @Override
          protected void beforeExecute(Thread thread, Runnable task) {
            log.get().add("before");
            removed.set("set");
          }

          @Override
          protected void afterExecute(Runnable task, Throwable failure) {
            afterwards.add(log.get() + " " + removed.get() + " " + created.get());
          }
        };
    for (int i = 0; i < 3; i++) {
      print(
          pool.call(() -> {
            log.get().add("task");
            String seen = removed.get() + " " + created.get();
            removed.remove();
            created.set("size " + log.get().size());
            return seen;
          }));
    }
    pool.close();
    print(afterwards, log.get());
  }

  public static void inheritableVariablesPassThroughTasks() throws Exception {
    InheritableThreadLocal<String> early = new InheritableThreadLocal<>();
    InheritableThreadLocal<String> late = new InheritableThreadLocal<>();
    try (Pool without = new Pool()) {
      early.set("from main");
      try (Pool with = new Pool()) {
        for (Pool pool : List.of(without, with)) {
          pool.call(() -> {
            late.set("from a task");
            return null;
          });
          print(pool.call(() -> compute(() -> early.get() + ", " + late.get())));
        }
      }
    }
    early.remove();
  }

  public static void locksOfBeforeExecuteAreHeld() throws Exception {
    ReentrantLock lock = new ReentrantLock();
    ReentrantReadWriteLock shared = new ReentrantReadWriteLock();
    // The first reader of a lock is counted elsewhere than the others.
    shared.readLock().lock();
    Pool pool =
        new Pool() {
          @Override
          protected void beforeExecute(Thread thread, Runnable task) {
            lock.lock();
            shared.readLock().lock();
          }
        };
    for (int i = 0; i < 2; i++) {
      print(pool.call(() -> List.of(lock.getHoldCount(), shared.getReadHoldCount())));
    }
    pool.call(() -> {
      for (int i = 0; i < 3; i++) {
        lock.unlock();
        shared.readLock().unlock();
      }
      return null;
    });
    pool.close();
    print(lock.isLocked(), shared.getReadLockCount());
  }

  public static void monitorsAroundThePoolAreHeld() throws Exception {
    for (int use = 0; use < 3; use++) {
      Object monitor = new Object();
      int first = use;
      ThreadFactory locking =
          loop ->
              new Thread(() -> {
                synchronized (monitor) {
                  loop.run();
                }
              });
      try (Pool pool = new Pool(locking)) {
        print(
            pool.call(() -> {
              if (first == 1) {
                monitor.notifyAll();
              } else if (first == 2) {
                monitor.wait(1);
              }
              boolean isHeld = Thread.holdsLock(monitor);
              synchronized (monitor) {
                return isHeld;
              }
            }));
      }
      synchronized (monitor) {
        print("free");
      }
    }
  }

  /** The main thread is blocked on the JVM's own monitor before the task shares the object. */
  public static void waitReleasesAMonitorThatTheWorkerHolds() throws Exception {
    Thread main = Thread.currentThread();
    Object monitor = new Object();
    boolean[] isReady = {false};
    CompletableFuture<Thread> worker = new CompletableFuture<>();
    Callable<String> body =
        () -> {
          while (!isReady[0]) {
            monitor.wait();
          }
          isReady[0] = false;
          monitor.notifyAll();
          try {
            while (true) {
              monitor.wait();
            }
          } catch (InterruptedException e) {
            return noted(Thread.holdsLock(monitor) + " " + Thread.interrupted());
          }
        };
    FutureTask<String> task =
        new FutureTask<>(body) {
          @Override
          public void run() {
            synchronized (monitor) {
              worker.complete(Thread.currentThread());
              until(() -> main.getState() == Thread.State.BLOCKED);
              super.run();
            }
          }
        };
    try (Pool pool = new Pool()) {
      pool.execute(task);
      worker.get();
      synchronized (monitor) {
        isReady[0] = true;
        monitor.notifyAll();
        while (isReady[0]) {
          monitor.wait();
        }
      }
      worker.get().interrupt();
      print(task.get());
    }
  }

  public static void exceptionMayOverrideItsStackTrace() throws Exception {
    final class Secret extends RuntimeException {
      private static final long serialVersionUID = 1;

      @Override
      public StackTraceElement[] getStackTrace() {
        return null;
      }

      @Override
      public void setStackTrace(StackTraceElement[] frames) {
        throw new UnsupportedOperationException();
      }
    }
    Callable<Object> task =
        () -> {
          noteTask();
          throw new Secret();
        };
    try (Pool pool = new Pool()) {
      pool.submit(task).get();
    } catch (ExecutionException e) {
      print(e.getCause() instanceof Secret);
    }
  }

  /** The task learns of each interrupt by other means, and must then find the status set. */
  public static void everyInterruptHasArrivedWhenItReturns() throws Exception {
    Semaphore sent = new Semaphore(0);
    AtomicInteger rounds = new AtomicInteger();
    Semaphore seen = new Semaphore(0);
    try (Pool pool = new Pool()) {
      Future<Integer> task =
          pool.start(() -> {
            int found = 0;
            for (int i = 0; i < 6; i++) {
              seen.release();
              while (rounds.get() == i) {
                Thread.yield();
              }
              found += Thread.interrupted() ? 1 : 0;
            }
            seen.release();
            sent.acquire();
            return found;
          });
      for (int i = 0; i < 6; i++) {
        seen.acquire();
        boolean before = pool.worker.isInterrupted();
        if (i % 2 == 0) {
          pool.worker.interrupt();
        } else {
          remotely(pool.worker::interrupt);
        }
        print(before, pool.worker.isInterrupted(), compute(pool.worker::isInterrupted));
        rounds.incrementAndGet();
      }
      seen.acquire();
      sent.release();
      print(task.get());
    }
  }

  public static void statusReturnsWithTheWorker() throws Exception {
    List<Boolean> afterwards = new ArrayList<>();
    Pool pool =
        new Pool() {
          @Override
          protected void afterExecute(Runnable task, Throwable failure) {
            afterwards.add(Thread.currentThread().isInterrupted());
          }
        };
    Future<Boolean> interrupted =
        pool.start(() -> {
          Thread.currentThread().interrupt();
          return Thread.currentThread().isInterrupted();
        });
    print(interrupted.get(), pool.call(Thread::interrupted));
    CountDownLatch done = new CountDownLatch(1);
    pool.execute(done::countDown);
    done.await();
    print(afterwards.get(0), afterwards.get(1));
    pool.close();
  }

  public static void cancellingEndsEveryKindOfWait() throws Exception {
    Object monitor = new Object();
    List<Suite.Action> waits =
        List.of(
            () -> Thread.sleep(MINUTES.toMillis(10)),
            () -> new CountDownLatch(1).await(),
            () -> {
              synchronized (monitor) {
                monitor.wait();
              }
            });
    try (Pool pool = new Pool()) {
      for (Suite.Action wait : waits) {
        CountDownLatch begun = new CountDownLatch(1);
        CompletableFuture<String> ending = new CompletableFuture<>();
        Future<?> task =
            pool.start(() -> {
              begun.countDown();
              return ending.complete(thrown(wait));
            });
        begun.await();
        print(task.cancel(true), ending.get());
      }
    }
  }

  public static void othersSeeAndEndAPark() throws Exception {
    Object blocker = new Object();
    AtomicInteger step = new AtomicInteger();
    try (Pool pool = new Pool()) {
      Future<?> task =
          pool.start(() -> {
            for (int i = 0; i < 2; i++) {
              while (step.get() == i) {
                LockSupport.park(blocker);
              }
            }
            return null;
          });
      Thread worker = pool.worker;
      Suite.Action release =
          () -> {
            until(() ->
                LockSupport.getBlocker(worker) == blocker
                    && worker.getState() == Thread.State.WAITING);
            step.incrementAndGet();
            LockSupport.unpark(worker);
          };
      print(failure(release));
      remotely(release);
      print(task.get());
    }
  }

  public static void permitOfBeforeExecuteIsAvailable() throws Exception {
    try (Pool pool =
        new Pool() {
          @Override
          protected void beforeExecute(Thread thread, Runnable task) {
            LockSupport.unpark(thread);
          }
        }) {
      for (int i = 0; i < 3; i++) {
        print(
            pool.call(() -> {
              LockSupport.park();
              return "woken";
            }));
      }
    }
  }

  public static void exceptionsHaveTheFramesOfThePool() throws Exception {
    IllegalStateException old = new IllegalStateException("old");
    List<StackTraceElement> oldFrames = List.of(old.getStackTrace());
    try (Pool pool = new Pool()) {
      Throwable fresh =
          failure(() ->
                  pool.call(() -> {
                    throw new java.io.IOException("fresh");
                  }))
              .getCause();
      print(
          fresh,
          Arrays.stream(fresh.getStackTrace()).map(StackTraceElement::getMethodName).toList());
      Throwable again =
          failure(() ->
                  pool.call(() -> {
                    throw old;
                  }))
              .getCause();
      print(again == old, List.of(again.getStackTrace()).equals(oldFrames));
    }
  }

  public static void uncaughtExceptionEndsTheWorker() throws Exception {
    CompletableFuture<String> handled = new CompletableFuture<>();
    Pool pool = new Pool();
    Thread worker = pool.worker;
    worker.setUncaughtExceptionHandler(
        (thread, failure) -> handled.complete((thread == worker) + " " + failure));
    pool.execute(() -> {
      throw new AssertionError("lost");
    });
    print(handled.get(), pool.call(() -> Thread.currentThread() == worker));
    pool.close();
  }

  public static void resultsKeepTheirIdentityAndAreReleased() throws Exception {
    try (Pool pool = new Pool()) {
      AtomicReference<Long> stored = new AtomicReference<>();
      Long box =
          pool.call(() -> {
            stored.set(System.nanoTime());
            return stored.get();
          });
      print(box == stored.get());
      WeakReference<Object> result = new WeakReference<>(pool.call(ArrayList::new));
      until(() -> {
        System.gc();
        return result.get() == null;
      });
    }
  }

  /** As MALLET does, this takes a task that has not begun after a sleep for a finished one. */
  public static void taskHasBegunAfterASleep() throws Exception {
    final class Flagged implements Runnable {
      boolean hasBegun;

      @Override
      public void run() {
        hasBegun = true;
        noteTask();
      }
    }
    try (Pool pool = new Pool()) {
      Thread.sleep(1);
      for (int i = 0; i < 3; i++) {
        Flagged task = new Flagged();
        pool.execute(task);
        Thread.sleep(200);
        if (scifs.Cluster.size() == 1) {
          // Plain Java makes no such promise on a busy machine.
          pool.submit(() -> {}).get();
        }
        print(task.hasBegun);
      }
    }
  }

  public static void everyStageOfAFutureIsATask() throws Exception {
    try (Pool pool = new Pool()) {
      List<String> log = new ArrayList<>();
      CompletableFuture.supplyAsync(() -> noted("a"), pool)
          .thenApplyAsync(text -> noted(text + "b"), pool)
          .handleAsync((text, failure) -> noted(text + failure), pool)
          .whenCompleteAsync((text, failure) -> log.add(noted(text)), pool)
          .thenAcceptAsync(text -> log.add(noted(text + "c")), pool)
          .thenRunAsync(() -> log.add(noted("d")), pool)
          .get();
      print(log);
    }
    ExecutorService timer = Executors.newScheduledThreadPool(1);
    var scheduled = (java.util.concurrent.ScheduledExecutorService) timer;
    print(scheduled.schedule(() -> noted("timed"), 1, MILLISECONDS).get());
    timer.shutdown();
  }

  private static <T> T noted(T value) {
    noteTask();
    return value;
  }

  public static void forkJoinTasksKnowTheirPool() throws Exception {
    ForkJoinPool pool = new ForkJoinPool(1);
    CompletableFuture<List<Object>> seen = new CompletableFuture<>();
    pool.execute(
        new RecursiveAction() {
          private static final long serialVersionUID = 1;

          @Override
          protected void compute() {
            ForkJoinWorkerThread self = (ForkJoinWorkerThread) noted(Thread.currentThread());
            ForkJoinTask<String> forked = ForkJoinTask.adapt(() -> "forked").fork();
            int queued = getQueuedTaskCount();
            seen.complete(
                List.of(self.getPool() == pool, getPool() == pool, queued, forked.join()));
          }
        });
    print(seen.get());
    CountDownLatch completed = new CountDownLatch(1);
    pool.execute(
        new CountedCompleter<Void>() {
          private static final long serialVersionUID = 1;

          @Override
          public void compute() {
            noteTask();
            tryComplete();
          }

          @Override
          public void onCompletion(CountedCompleter<?> caller) {
            completed.countDown();
          }
        });
    completed.await();
    pool.shutdown();
  }

  /** The main thread's part waits for one of a worker, so that a worker takes part. */
  public static void partsOfStreamsAreTasks() {
    Thread main = Thread.currentThread();
    for (int operation = 0; operation < 3; operation++) {
      CountDownLatch helped = new CountDownLatch(1);
      IntStream squares =
          IntStream.range(0, 64)
              .parallel()
              .map(value -> {
                if (Thread.currentThread() == main) {
                  failure(helped::await);
                } else {
                  noteTask();
                  helped.countDown();
                }
                return value * value;
              });
      if (operation == 0) {
        print(squares.boxed().collect(Collectors.summingInt(Integer::intValue)));
      } else if (operation == 1) {
        print(Arrays.hashCode(squares.toArray()));
      } else {
        AtomicInteger sum = new AtomicInteger();
        squares.forEach(sum::addAndGet);
        print(sum);
      }
    }
  }
}
