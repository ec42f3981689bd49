package programs;

import static programs.Suite.compute;
import static programs.Suite.failure;
import static programs.Suite.print;
import static programs.Suite.remotely;
import static programs.Suite.reportPid;
import static programs.Suite.spawn;
import static programs.Suite.start;
import static programs.Suite.thrown;

import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.List;
import java.util.Queue;
import java.util.Timer;
import java.util.TimerTask;
import java.util.TreeMap;
import java.util.concurrent.ArrayBlockingQueue;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.CyclicBarrier;
import java.util.concurrent.ExecutorCompletionService;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.ForkJoinPool;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import java.util.concurrent.RecursiveTask;
import java.util.concurrent.ThreadFactory;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.Collectors;
import java.util.stream.IntStream;

/** Executors, futures, fork-join and streams. */
public final class ExecutorCases {
  public static void main(String[] args) throws Exception {
    Suite.run(ExecutorCases.class, args);
  }

  interface PoolUser<P> {
    void use(P pool) throws Exception;
  }

  static class Sum extends RecursiveTask<Long> {
    private static final long serialVersionUID = 1;
    final int[] array;
    final int from;
    final int to;

    Sum(int[] array, int from, int to) {
      this.array = array;
      this.from = from;
      this.to = to;
    }

    @Override
    protected Long compute() {
      if (to - from <= 500) {
        return Arrays.stream(array, from, to).asLongStream().sum();
      }
      Sum left = new Sum(array, from, (from + to) / 2);
      left.fork();
      return new Sum(array, (from + to) / 2, to).compute() + left.join();
    }
  }

  private static <P extends ExecutorService> void with(P pool, PoolUser<P> user) throws Exception {
    try {
      user.use(pool);
    } finally {
      pool.shutdown();
    }
    print("terminated", pool.awaitTermination(30, TimeUnit.SECONDS));
  }

  public static void fixedPoolSpreadsItsWorkers() throws Exception {
    CyclicBarrier allRunning = new CyclicBarrier(4);
    Callable<Integer> task =
        () -> {
          reportPid("pool");
          return allRunning.await();
        };
    with(
        Executors.newFixedThreadPool(4),
        pool -> {
          int sum = 0;
          for (Future<Integer> future : pool.invokeAll(Collections.nCopies(4, task))) {
            sum += future.get();
          }
          print(sum);
        });
  }

  /** One worker takes tasks for the others in its JVM, which must all get their turn. */
  public static void everyIdleWorkerGetsATaskAgain() throws Exception {
    int threads = 8;
    CyclicBarrier allRunning = new CyclicBarrier(threads);
    Callable<Integer> task = allRunning::await;
    with(
        Executors.newFixedThreadPool(threads),
        pool -> {
          for (int round = 0; round < 10; round++) {
            pool.invokeAll(Collections.nCopies(threads, task));
          }
        });
  }

  /** Changing the size of a pool interrupts its idle workers, which then wait for a task again. */
  public static void eachTaskRunsOnceOrIsReturnedDespiteInterrupts() throws Exception {
    int threads = 8;
    int[] runs = new int[1500];
    ThreadPoolExecutor pool = (ThreadPoolExecutor) Executors.newFixedThreadPool(threads);
    for (int i = 0; i < runs.length; i++) {
      int index = i;
      pool.execute(() -> runs[index]++);
      if (i % 50 == 49) {
        pool.setCorePoolSize(threads - 1);
        pool.setCorePoolSize(threads);
      }
    }
    List<Runnable> returned = pool.shutdownNow();
    print(pool.awaitTermination(30, TimeUnit.SECONDS));
    returned.forEach(Runnable::run);
    print(Arrays.stream(runs).distinct().toArray());
  }

  public static void cachedPool() throws Exception {
    int[] squares = new int[12];
    with(
        Executors.newCachedThreadPool(),
        pool -> IntStream.range(0, 12).forEach(i -> pool.execute(() -> squares[i] = i * i)));
    print(squares);
  }

  public static void singleThreadKeepsTheOrder() throws Exception {
    List<Integer> order = new ArrayList<>();
    with(
        Executors.newSingleThreadExecutor(),
        pool ->
            remotely(() -> IntStream.range(0, 10).forEach(i -> pool.execute(() -> order.add(i)))));
    print(order);
  }

  public static void failingTasks() throws Exception {
    Callable<Integer> failing = () -> Integer.parseInt("x");
    with(
        Executors.newFixedThreadPool(2),
        pool ->
            print(
                failure(pool.submit(failing)::get),
                failure(pool.submit(failing)::get),
                pool.invokeAny(List.of(failing, () -> 5))));
  }

  public static void cancelAndShutdownNow() throws Exception {
    CountDownLatch running = new CountDownLatch(2);
    Queue<String> results = new ConcurrentLinkedQueue<>();
    Runnable sleeper =
        () -> {
          running.countDown();
          results.add(thrown(() -> Thread.sleep(60_000)));
        };
    with(
        Executors.newFixedThreadPool(2),
        pool -> {
          Future<?> first = pool.submit(sleeper);
          Future<?> second = pool.submit(sleeper);
          running.await();
          print(
              thrown(() -> second.get(5, TimeUnit.MILLISECONDS)),
              first.cancel(true),
              thrown(first::get));
          print(pool.shutdownNow(), thrown(() -> pool.execute(sleeper)));
        });
    print(results);
  }

  public static void customPoolAndThreadFactory() throws Exception {
    AtomicInteger finished = new AtomicInteger();
    ThreadFactory factory = task -> new Thread(task, "custom");
    ThreadPoolExecutor executor =
        new ThreadPoolExecutor(2, 2, 1, TimeUnit.SECONDS, new ArrayBlockingQueue<>(8), factory) {
          @Override
          protected void afterExecute(Runnable task, Throwable failure) {
            finished.incrementAndGet();
          }
        };
    Callable<String> name = () -> Thread.currentThread().getName();
    with(executor, pool -> print(pool.submit(name).get(), pool.submit(name).get()));
    print(finished, executor.getCompletedTaskCount());
  }

  public static void completionService() throws Exception {
    with(
        Executors.newFixedThreadPool(3),
        pool -> {
          var service = new ExecutorCompletionService<int[]>(pool);
          IntStream.range(0, 9).forEach(i -> service.submit(() -> new int[] {i}));
          int sum = 0;
          for (int i = 0; i < 9; i++) {
            sum += service.take().get()[0];
          }
          print(sum);
        });
  }

  public static void scheduledPool() throws Exception {
    CountDownLatch ticks = new CountDownLatch(3);
    with(
        Executors.newScheduledThreadPool(2),
        pool -> {
          Future<?> periodic =
              pool.scheduleAtFixedRate(ticks::countDown, 0, 5, TimeUnit.MILLISECONDS);
          ticks.await();
          print(
              periodic.cancel(false),
              pool.schedule(() -> "later", 10, TimeUnit.MILLISECONDS).get());
        });
  }

  public static void timer() throws Exception {
    CountDownLatch fired = new CountDownLatch(1);
    Timer timer = new Timer(true);
    remotely(() ->
        timer.schedule(
            new TimerTask() {
              @Override
              public void run() {
                fired.countDown();
              }
            },
            5));
    fired.await();
    timer.cancel();
    print("fired");
  }

  public static void futureTask() throws Exception {
    FutureTask<List<String>> task = new FutureTask<>(() -> List.of("result"));
    start(new Thread(task));
    print(task.get(), compute(task::get) == task.get());
  }

  public static void completableFutureCompletedRemotely() {
    CompletableFuture<Integer> source = new CompletableFuture<>();
    CompletableFuture<String> derived = source.thenApply(x -> x * 2).thenApply(x -> "got " + x);
    spawn(() -> source.complete(21));
    print(derived.join(), compute(derived::join));
  }

  public static void completableFuturePipelines() throws Exception {
    with(
        Executors.newFixedThreadPool(3),
        pool -> {
          var six = CompletableFuture.supplyAsync(() -> 6, pool);
          var seven = CompletableFuture.supplyAsync(() -> 7);
          print(six.thenCombineAsync(seven, (a, b) -> a * b, pool).get());
          print(six.thenApplyAsync(x -> x / (x - 6), pool).handle((x, e) -> e.getCause()).get());
        });
    print(thrown(new CompletableFuture<>().orTimeout(5, TimeUnit.MILLISECONDS)::join));
  }

  public static void forkJoin() throws Exception {
    int[] array = compute(() -> IntStream.range(0, 8000).toArray());
    with(new ForkJoinPool(4), pool -> print(pool.invoke(new Sum(array, 0, array.length))));
    print(compute(() -> ForkJoinPool.commonPool().invoke(new Sum(array, 0, 4000))));
  }

  public static void sequentialStreams() {
    List<String> words =
        compute(() -> new ArrayList<>(List.of("to", "be", "or", "not", "to", "be")));
    print(words.stream().distinct().sorted().collect(Collectors.joining("-")));
    print(
        compute(() ->
            words.stream()
                .collect(Collectors.groupingBy(w -> w, TreeMap::new, Collectors.counting()))));
    print(
        compute(() -> words.stream().map(String::length).toList()),
        compute(() -> words.stream().collect(Collectors.partitioningBy(w -> w.length() > 2))));
  }

  public static void parallelStreams() {
    List<Integer> numbers =
        compute(() -> IntStream.range(0, 2000).boxed().collect(Collectors.toList()));
    long[] squares = compute(() -> new long[2000]);
    numbers.parallelStream().forEach(i -> squares[i] = (long) i * i);
    print(compute(() -> Arrays.stream(squares).parallel().sum()));
    print(
        numbers.parallelStream()
            .collect(Collectors.groupingByConcurrent(i -> i % 3, Collectors.counting())));
  }

  public static void parallelStreamOnLocalData() {
    int[] doubled = new int[2000];
    IntStream.range(0, doubled.length).parallel().forEach(i -> doubled[i] = 2 * i);
    print(Arrays.stream(doubled).sum());
  }
}
