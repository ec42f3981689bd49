package programs;

import static programs.Suite.compute;
import static programs.Suite.print;
import static programs.Suite.remotely;
import static programs.Suite.spawn;

import java.awt.Color;
import java.awt.Graphics2D;
import java.awt.image.BufferedImage;
import java.awt.image.DataBufferInt;
import java.lang.invoke.MethodHandles;
import java.lang.invoke.VarHandle;
import java.lang.ref.Cleaner;
import java.lang.ref.Reference;
import java.lang.ref.ReferenceQueue;
import java.lang.ref.WeakReference;
import java.lang.reflect.Array;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.CyclicBarrier;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicIntegerArray;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.locks.ReentrantLock;
import java.util.function.Supplier;
import scifs.Cluster;

/**
 * Objects that become shared while threads are using them. The optimizing compiler moves tests out
 * of loops, so the loops are compiled before any of their objects is shared.
 */
public final class HandoverCases {
  private static final int TRIALS = 12;
  private static final int STEPS = 20_000_000;
  private static final int WARM_UP_CALLS = 20_000;
  private static final int WARM_UP_STEPS = 200;

  private static final class Box<T> {
    volatile T value;
    volatile boolean isTaken;
    volatile boolean isDone;

    T take() {
      Suite.until(() -> value != null);
      T taken = value;
      isTaken = true;
      return taken;
    }
  }

  /** What a thread computes, in a field, in an array and behind a reference. */
  private static final class Work {
    long number;
    final long[] numbers = new long[1000];
    Long parity;

    void run(int steps) {
      Long even = 0L;
      Long odd = 1L;
      for (int i = 0; i < steps; i++) {
        number = number * 6364136223846793005L + 1;
        parity = number < 0 ? odd : even;
      }
      long[] own = numbers;
      for (int pass = 0; pass <= steps / own.length; pass++) {
        for (int i = 0; i < Math.min(steps, own.length); i++) {
          own[i] += i;
        }
      }
    }

    static String expected() {
      for (int i = 0; i < WARM_UP_CALLS; i++) {
        new Work().run(WARM_UP_STEPS);
      }
      Work work = new Work();
      work.run(STEPS);
      return work.toString();
    }

    @Override
    public String toString() {
      return number + " " + parity + " " + Arrays.hashCode(numbers);
    }
  }

  public static void main(String[] args) throws Exception {
    Suite.run(HandoverCases.class, args);
  }

  /** Starts a thread in another JVM than this one, if there is one. */
  private static Thread spawnElsewhere(Suite.Action action) {
    Thread thread = Suite.thread(action);
    Cluster.startAt(thread, (Cluster.node() + 1) % Cluster.size());
    return thread;
  }

  /** Starts a thread that takes some work at once, and counts it if it is right in the end. */
  private static Thread spawnReader(Box<Work> box, String expected, AtomicInteger right) {
    return spawnElsewhere(() -> {
      Work work = box.take();
      // This shares the array too.
      int length = work.numbers.length;
      Suite.until(() -> box.isDone);
      right.addAndGet(length > 0 && work.toString().equals(expected) ? 1 : 0);
    });
  }

  public static void storesOfARunningLoopArrive() {
    String expected = Work.expected();
    AtomicInteger right = new AtomicInteger();
    for (int trial = 0; trial < TRIALS; trial++) {
      Box<Work> box = new Box<>();
      Thread reader = spawnReader(box, expected, right);
      Work work = new Work();
      box.value = work;
      work.run(STEPS);
      box.isDone = true;
      Suite.join(reader);
    }
    print(right);
  }

  /** Only one case uses this class, so its compiled code has never seen a shared instance. */
  private static final class Sequence {
    long number;

    Sequence advance(int steps) {
      for (int i = 0; i < steps; i++) {
        number = number * 6364136223846793005L + 1;
      }
      return this;
    }
  }

  /** The loop outlasts the sharing of its object by far, and never notices it. */
  public static void storesOfALoopWithAnOutdatedTestArrive() {
    int steps = 1_000_000_000;
    for (int i = 0; i < WARM_UP_CALLS; i++) {
      new Sequence().advance(WARM_UP_STEPS);
    }
    long expected = new Sequence().advance(steps).number;
    Box<Sequence> box = new Box<>();
    Thread reader =
        spawnElsewhere(() -> {
          Sequence sequence = box.take();
          Suite.until(() -> box.isDone);
          print(sequence.number == expected);
        });
    Sequence sequence = new Sequence();
    box.value = sequence;
    sequence.advance(steps);
    box.isDone = true;
    Suite.join(reader);
  }

  /** Computes, and then releases only an object that no other JVM ever uses. */
  private static final class Worker implements Runnable {
    final Work work = new Work();
    volatile boolean hasStarted;
    volatile boolean hasFinished;
    volatile boolean mayExit;

    @Override
    public void run() {
      hasStarted = true;
      work.run(STEPS);
      hasFinished = true;
      while (!mayExit) {}
    }
  }

  public static void storesArriveThroughAnotherLocalThread() {
    String expected = Work.expected();
    AtomicInteger right = new AtomicInteger();
    for (int trial = 0; trial < TRIALS; trial++) {
      Box<Work> box = new Box<>();
      Thread reader = spawnReader(box, expected, right);
      Worker worker = new Worker();
      Thread thread = new Thread(worker);
      Cluster.startAt(thread, Cluster.node());
      Suite.until(() -> worker.hasStarted);
      box.value = worker.work;
      while (!worker.hasFinished) {}
      box.isDone = true;
      Suite.join(reader);
      worker.mayExit = true;
      Suite.join(thread);
    }
    print(right);
  }

  private interface Counter {
    void increment();

    long count();
  }

  /** This thread keeps incrementing a new counter, and one in another JVM joins in. */
  private static void countTogether(String name, Supplier<Counter> counters) {
    int remoteIncrements = 20;
    long lost = 0;
    for (int trial = 0; trial < TRIALS / 2; trial++) {
      Box<Counter> box = new Box<>();
      Thread other =
          spawnElsewhere(() -> {
            Counter counter = box.take();
            for (int i = 0; i < remoteIncrements; i++) {
              counter.increment();
            }
            box.isDone = true;
          });
      Counter counter = counters.get();
      long increments = 0;
      box.value = counter;
      while (!box.isDone) {
        for (int i = 0; i < 100; i++) {
          counter.increment();
          increments++;
        }
      }
      Suite.join(other);
      lost += increments + remoteIncrements - counter.count();
    }
    print(name, lost);
  }

  private static final class AtomicField extends AtomicLong implements Counter {
    private static final long serialVersionUID = 1;

    @Override
    public void increment() {
      incrementAndGet();
    }

    @Override
    public long count() {
      return get();
    }
  }

  private record AtomicElement(AtomicIntegerArray array) implements Counter {
    @Override
    public void increment() {
      array.incrementAndGet(1);
    }

    @Override
    public long count() {
      return array.getPlain(1);
    }
  }

  private record InMap(ConcurrentHashMap<Integer, Long> map) implements Counter {
    @Override
    public void increment() {
      map.merge(1, 1L, Long::sum);
    }

    @Override
    public long count() {
      return map.get(1);
    }
  }

  public static void atomicsLoseNothing() {
    countTogether("field", AtomicField::new);
    countTogether("element", () -> new AtomicElement(new AtomicIntegerArray(3)));
    countTogether("map", () -> new InMap(new ConcurrentHashMap<>()));
  }

  private static class Plain implements Counter {
    private long count;

    @Override
    public void increment() {
      count++;
    }

    @Override
    public long count() {
      return count;
    }
  }

  private static final class WithOwnMonitor extends Plain {
    @Override
    public synchronized void increment() {
      synchronized (this) {
        super.increment();
      }
    }
  }

  private static final class WithObject extends Plain {
    private final Object lock = new Object();

    @Override
    public void increment() {
      synchronized (lock) {
        super.increment();
      }
    }
  }

  private static final class WithLock extends Plain {
    private final ReentrantLock lock = new ReentrantLock();

    @Override
    public void increment() {
      lock.lock();
      try {
        super.increment();
      } finally {
        lock.unlock();
      }
    }
  }

  public static void locksKeepExcluding() {
    countTogether("own monitor", WithOwnMonitor::new);
    countTogether("object", WithObject::new);
    countTogether("lock", WithLock::new);
  }

  /** Waits once, without the loop that would hide a spurious wakeup. */
  private static final class Waiter implements Runnable {
    final Room room;

    Waiter(Room room) {
      this.room = room;
    }

    @Override
    public void run() {
      synchronized (room) {
        room.waiting++;
        room.outcomes.add(Suite.thrown(room::awaitNotification));
      }
    }
  }

  private static final class Room {
    final List<String> outcomes = new ArrayList<>();
    int waiting;

    void awaitNotification() throws InterruptedException {
      wait();
    }

    synchronized int waiting() {
      return waiting;
    }

    synchronized int woken() {
      return outcomes.size();
    }

    synchronized void notifyOne() {
      notify();
    }
  }

  public static void waitersMoveWithTheirMonitor() throws Exception {
    Room room = new Room();
    List<Thread> waiters = new ArrayList<>();
    for (int i = 0; i < 3; i++) {
      waiters.add(new Thread(new Waiter(room)));
      Cluster.startAt(waiters.get(i), Cluster.node());
    }
    Suite.until(() -> room.waiting() == waiters.size());
    Suite.join(spawnElsewhere(() -> print(room.woken())));
    waiters.get(1).interrupt();
    waiters.get(1).join();
    Suite.join(
        spawnElsewhere(() -> {
          for (int woken = 1; woken < waiters.size(); woken++) {
            Thread.sleep(50);
            print(room.woken());
            room.notifyOne();
            int expected = woken + 1;
            Suite.until(() -> room.woken() == expected);
          }
        }));
    waiters.forEach(Suite::join);
    print(room.outcomes);
  }

  public static void monitorStaysHeldWhileItsObjectIsShared() throws Exception {
    Room room = new Room();
    Box<Room> box = new Box<>();
    Thread other = spawnElsewhere(() -> print(box.take().waiting()));
    synchronized (room) {
      box.value = room;
      Suite.until(() -> box.isTaken);
      Thread.sleep(50);
      room.waiting = 7;
    }
    other.join();
  }

  public static void monitorIsHandedOverByAnExitingThread() {
    for (int trial = 0; trial < TRIALS; trial++) {
      // After the first trials, the thread's exit shares the result without being asked for it.
      boolean waits = trial >= 2;
      Plain result =
          compute(() -> {
            Plain fresh = new Plain();
            if (waits) {
              // This inflates the JVM's monitor, which then looks locked.
              synchronized (fresh) {
                fresh.wait(50);
              }
            }
            return fresh;
          });
      synchronized (result) {
        print(trial);
      }
    }
  }

  /** Nothing but this case leads another JVM to the room. */
  private static final class House {
    final Room room = new Room();
  }

  public static void callGetsAMonitorThatWasLockedBeforeItWasShared() throws Exception {
    House house = new House();
    int other = Cluster.size() - 1;
    synchronized (house.room) {
      house.room.waiting = 3;
      print(Cluster.callAt(other, () -> house.room.waiting() + house.room.waiting()));
    }
    print(Cluster.callAt(other, () -> house.room.waiting()));
  }

  /** The JDK starts the thread of a cleaner, so that is not shared until the future is. */
  public static void parkedThreadOfTheJdkIsWokenAfterItIsShared() throws Exception {
    for (int trial = 0; trial < TRIALS; trial++) {
      FutureTask<Integer> future = new FutureTask<>(() -> 1);
      CountDownLatch isWaiting = new CountDownLatch(1);
      CountDownLatch hasReturned = new CountDownLatch(1);
      Runnable waiter =
          () -> {
            isWaiting.countDown();
            Suite.failure(future::get);
            hasReturned.countDown();
          };
      Cleaner.create().register(new Object(), waiter);
      do {
        System.gc();
      } while (!isWaiting.await(20, TimeUnit.MILLISECONDS));
      Cluster.callAt(Cluster.size() - 1, future::isDone);
      future.run();
      hasReturned.await();
    }
    print("woken");
  }

  private static final class Report {
    Exception failure;
    int count;
  }

  public static void lockedExceptionIsShared() throws Exception {
    Report report = new Report();
    int other = Cluster.size() - 1;
    for (int round = 0; round < 3; round++) {
      Exception failure = new Exception("failure " + round);
      synchronized (failure) {
        report.failure = failure;
        long start = System.nanoTime();
        while (System.nanoTime() - start < TimeUnit.MILLISECONDS.toNanos(300)) {
          report.count++;
        }
      }
      print(Cluster.callAt(other, () -> report.failure.getStackTrace()[0].getMethodName()));
    }
  }

  public static void pixelsThatAreSharedWithoutTheirImageShowEachDrawing() throws Exception {
    BufferedImage image = new BufferedImage(32, 32, BufferedImage.TYPE_INT_RGB);
    int[] pixels = ((DataBufferInt) image.getRaster().getDataBuffer()).getData();
    Graphics2D graphics = image.createGraphics();
    for (Color color : List.of(Color.RED, Color.GREEN, Color.BLUE)) {
      graphics.setColor(color);
      graphics.fillRect(0, 0, 32, 32);
      print(Cluster.callAt(Cluster.size() - 1, () -> pixels[5]));
    }
  }

  private static final class Pair implements Cloneable {
    Object first = new StringBuilder("first");
    Object second = new StringBuilder("second");

    Pair copy() throws CloneNotSupportedException {
      return (Pair) clone();
    }
  }

  private static Object[] elements() {
    return new Object[] {new StringBuilder("a"), new StringBuilder("b"), new StringBuilder("c")};
  }

  public static void nullReplacesAReferenceThatWasNeverLoaded() {
    Pair pair = new Pair();
    Object[] array = elements();
    Suite.join(
        spawnElsewhere(() -> {
          pair.first = null;
          Pair.class.getDeclaredField("second").set(pair, null);
          array[0] = null;
          System.arraycopy(new Object[1], 0, array, 2, 1);
        }));
    print(pair.first, pair.second, array);
  }

  public static void copiesHaveTheReferencesThatWereNeverLoaded() {
    Pair pair = new Pair();
    Object[][] arrays = {elements(), elements(), elements()};
    Suite.join(
        spawnElsewhere(() -> {
          Pair copy = pair.copy();
          print(copy.first, copy.second, arrays[0].clone(), Arrays.copyOf(arrays[1], 2));
          System.arraycopy(arrays[2], 0, arrays[2], 1, 2);
        }));
    print((Object) arrays[2]);
  }

  private static final class Job {
    final int[][] rows = new int[500][100];
    boolean isFinished;
  }

  /** This has a data race, but MALLET waits for its workers in this way. */
  public static void plainFlagPublishesToAThreadThatSleeps() throws Exception {
    Job job = new Job();
    Box<Job> box = new Box<>();
    int rounds = 30;
    CyclicBarrier start = new CyclicBarrier(2);
    Thread worker =
        spawnElsewhere(() -> {
          for (int round = 1; round <= rounds; round++) {
            start.await();
            for (int[] row : job.rows) {
              Arrays.fill(row, round);
            }
            job.isFinished = true;
            Suite.until(() -> box.isDone);
            box.isDone = false;
          }
        });
    int stale = 0;
    for (int round = 1; round <= rounds; round++) {
      job.isFinished = false;
      start.await();
      while (!job.isFinished) {
        Thread.sleep(1);
      }
      for (int[] row : job.rows) {
        stale += row[row.length - 1] == round ? 0 : 1;
      }
      box.isDone = true;
    }
    worker.join();
    print(stale);
  }

  /** The log has a small ring and a large one, and these sizes end all over the small one. */
  public static void changesOfEverySizeArrive() throws Exception {
    int[][] cells = new int[700][1];
    int rounds = 100;
    CyclicBarrier turn = new CyclicBarrier(2);
    Thread writer =
        spawnElsewhere(() -> {
          for (int round = 1; round <= rounds; round++) {
            for (int i = 0; i < round * 37 % cells.length; i++) {
              cells[i][0] = round;
            }
            turn.await();
            turn.await();
          }
        });
    long sum = 0;
    for (int round = 1; round <= rounds; round++) {
      turn.await();
      for (int[] cell : cells) {
        sum += cell[0];
      }
      turn.await();
    }
    writer.join();
    print(sum);
  }

  private static final class Round implements Runnable {
    final int[][] rows = new int[20_000][50];
    boolean isFinished = true;

    @Override
    public void run() {
      isFinished = false;
      for (int[] row : rows) {
        row[1] = row[0];
      }
      isFinished = true;
    }
  }

  /**
   * MALLET also assumes that a task has begun after a sleep, which is far shorter here than the
   * transfer of the task's input. Plain Java can lose that race on a busy machine, so it waits.
   */
  public static void sleepLastsUntilTasksHaveBegun() throws Exception {
    ExecutorService pool = Executors.newFixedThreadPool(2);
    List<Round> tasks = List.of(new Round(), new Round());
    int stale = 0;
    for (int round = 1; round <= 10; round++) {
      for (Round task : tasks) {
        for (int[] row : task.rows) {
          row[0] = round;
        }
      }
      for (Round task : tasks) {
        Future<?> result = pool.submit(task);
        if (Cluster.size() == 1) {
          result.get();
        }
      }
      do {
        Thread.sleep(20);
      } while (!tasks.get(0).isFinished || !tasks.get(1).isFinished);
      for (Round task : tasks) {
        for (int[] row : task.rows) {
          stale += row[1] == round ? 0 : 1;
        }
      }
    }
    pool.shutdown();
    print(stale);
  }

  /** The flag has its old value again when the sleep ends, and the worker releases nothing. */
  public static void sleepSeesATaskThatHasFinishedAlready() throws Exception {
    Round task = new Round();
    AtomicInteger ordered = new AtomicInteger();
    int rounds = 5;
    Thread worker =
        spawnElsewhere(() -> {
          for (int round = 1; round <= rounds + 1; round++) {
            while (ordered.get() < round) {
              // Any way of waiting would publish.
            }
            task.run();
          }
        });
    int stale = 0;
    for (int round = 1; round <= rounds; round++) {
      for (int[] row : task.rows) {
        row[0] = round;
      }
      ordered.set(round);
      int[] last = task.rows[task.rows.length - 1];
      do {
        Thread.sleep(200);
      } while (!task.isFinished || Cluster.size() == 1 && last[1] != round);
      stale += last[1] == round ? 0 : 1;
    }
    ordered.incrementAndGet();
    worker.join();
    print(stale);
  }

  /** The first JVM drops the buffers that it does not use, but not the one in its variable. */
  public static void buffersOfAWorkerStayCurrent() throws Exception {
    int[][] buffers = new int[200][5000];
    int[] kept = buffers[7];
    int rounds = 60;
    CyclicBarrier barrier = new CyclicBarrier(2);
    Thread worker =
        spawnElsewhere(() -> {
          for (int round = 1; round <= rounds; round++) {
            for (int[] buffer : buffers) {
              Arrays.fill(buffer, round);
            }
            barrier.await();
            barrier.await();
          }
        });
    int stale = 0;
    for (int round = 1; round <= rounds; round++) {
      barrier.await();
      stale += kept[round] == round ? 0 : 1;
      barrier.await();
    }
    worker.join();
    print(stale, Arrays.stream(buffers).flatMapToInt(Arrays::stream).allMatch(n -> n == rounds));
  }

  /** The JDK creates this array in the JVM's heap, and other JVMs use it in the shared one. */
  public static void veryLargeArrayOfTheJdkGetsAllKindsOfStores() {
    int[] array = Arrays.copyOf(new int[] {1, 2, 3}, 1 << 19);
    VarHandle elements = MethodHandles.arrayElementVarHandle(int[].class);
    Suite.join(
        spawnElsewhere(() -> {
          array[1000] = array[2];
          for (int i = 2000; i < 9000; i++) {
            array[i] = i;
          }
          System.arraycopy(array, 0, array, 20_000, 3);
          elements.set(array, 30_000, 4);
          elements.getAndAdd(array, 40_000, 5);
          Array.setInt(array, 50_000, 6);
        }));
    print(Arrays.hashCode(array));
    array[60_000] = 7;
    Suite.join(spawnElsewhere(() -> print(array[60_000], array.length)));
  }

  /** The creator keeps such arrays in its JVM's heap, and stores there beside the other threads. */
  public static void veryLargeArraysOfAWorkerAreWrittenByAllThreads() {
    int threads = 3;
    int rounds = 4;
    Box<byte[]> interleaved = new Box<>();
    Box<long[]> divided = new Box<>();
    CyclicBarrier barrier = new CyclicBarrier(threads);
    int[] stale = new int[threads];
    Suite.parallel(
        threads,
        id -> {
          if (id == 0) {
            interleaved.value = new byte[1 << 20];
            divided.value = new long[threads << 16];
          }
          barrier.await();
          byte[] bytes = interleaved.value;
          long[] longs = divided.value;
          for (int round = 1; round <= rounds; round++) {
            for (int i = id; i < bytes.length; i += threads) {
              bytes[i]++;
            }
            int part = (id + round) % threads;
            for (int i = part << 16; i < (part + 1) << 16; i++) {
              longs[i]++;
            }
            barrier.await();
            for (int i = 0; i < bytes.length; i++) {
              stale[id] += bytes[i] == round && longs[i % longs.length] == round ? 0 : 1;
            }
            barrier.await();
          }
        });
    print(stale, interleaved.value[12_345], Arrays.stream(divided.value).sum());
  }

  /** Fills a row in each of the deepest frames, in some of which its barriers have no room. */
  private static void fillAtEndOfStack(int[][] rows, int[] next, int value) {
    try {
      fillAtEndOfStack(rows, next, value);
    } catch (StackOverflowError e) {
      // The next frame tries again.
    }
    if (next[0] < rows.length) {
      int[] row = rows[next[0]++];
      if (next[0] % 2 == 0) {
        row[0] = value;
      } else {
        for (int i = 0; i < row.length; i++) {
          row[i] = value;
        }
      }
    }
  }

  public static void storesAtTheEndOfTheStackArrive() throws Exception {
    int[][] rows = new int[400][8];
    int other = Cluster.size() - 1;
    int stale = 0;
    for (int round = 1; round <= 5; round++) {
      fillAtEndOfStack(rows, new int[1], round);
      int remote = Cluster.callAt(other, () -> Arrays.deepHashCode(rows));
      stale += remote == Arrays.deepHashCode(rows) ? 0 : 1;
    }
    print(stale);
  }

  /** Stores to another row in each frame, so that it is a barrier that overflows the stack. */
  private static void fillUntilOverflow(int[][] rows, int index, int value) {
    rows[index][0] = value;
    fillUntilOverflow(rows, (index + 1) % rows.length, value);
  }

  public static void storesArriveWhileAnOverflowUnwinds() throws Exception {
    int[][] rows = new int[20_000][1];
    int other = Cluster.size() - 1;
    FutureTask<Integer> overflows =
        new FutureTask<>(() -> {
          int stale = 0;
          for (int round = 1; round <= 5; round++) {
            // This publishes, so that nothing is left to do from the previous round.
            Cluster.callAt(other, () -> Arrays.deepHashCode(rows));
            try {
              try {
                fillUntilOverflow(rows, 0, round);
              } finally {
                int remote = Cluster.callAt(other, () -> Arrays.deepHashCode(rows));
                stale += remote == Arrays.deepHashCode(rows) ? 0 : 1;
              }
            } catch (StackOverflowError e) {
              // The rows have been compared already.
            }
          }
          return stale;
        });
    Cluster.startAt(new Thread(null, overflows, "shallow", 256 * 1024), 0);
    print(overflows.get());
  }

  private static final class Tagged extends WeakReference<Object> {
    final String tag;

    Tagged(String tag, ReferenceQueue<Object> queue) {
      super(new int[10], queue);
      this.tag = tag;
    }
  }

  public static void referenceQueueIsOneForAllJvms() throws Exception {
    ReferenceQueue<Object> queue = new ReferenceQueue<>();
    Box<String> received = new Box<>();
    Thread collector =
        spawnElsewhere(() -> {
          Tagged reference = new Tagged("collected", queue);
          while (received.value == null) {
            System.gc();
            Thread.sleep(10);
          }
          Reference.reachabilityFence(reference);
        });
    received.value = ((Tagged) queue.remove()).tag;
    collector.join();
    Tagged explicit = new Tagged("enqueued", queue);
    remotely(explicit::enqueue);
    Thread poller = spawn(() -> print(received.value, queue.poll() == explicit, queue.poll()));
    poller.join();
    print(compute(explicit::enqueue));
  }

  private static final class Tree {
    final long[] weight = {1};
    final Tree[] children;

    Tree(int depth) {
      children = depth == 0 ? new Tree[0] : new Tree[] {new Tree(depth - 1), new Tree(depth - 1)};
    }

    /** Returns the new sum. It goes from right to left, and so against the order of sharing. */
    long addToEach(long amount) {
      weight[0] += amount;
      long sum = weight[0];
      for (int i = children.length - 1; i >= 0; i--) {
        sum += children[i].addToEach(amount);
      }
      return sum;
    }
  }

  /** The tree takes several portions. Each JVM changes one half while they are being shared. */
  public static void largeGraphIsUsedWhileItIsShared() {
    // In the second trial, each kind of reference has been followed before.
    for (int trial = 0; trial < 2; trial++) {
      Box<Tree> box = new Box<>();
      Thread other =
          spawnElsewhere(() -> {
            Tree tree = box.take();
            print(tree.children[1].addToEach(2));
            Suite.until(() -> box.isDone);
            print(tree.addToEach(0));
          });
      Tree tree = new Tree(13);
      box.value = tree;
      Suite.until(() -> box.isTaken);
      for (int pass = 0; pass < 50; pass++) {
        tree.children[0].addToEach(pass);
      }
      box.isDone = true;
      Suite.join(other);
      print(tree.addToEach(0));
    }
  }

  private static final class Tally {
    int count;
  }

  /**
   * The thread is asleep before and after most rounds of the sharing, but wakes up in between. It
   * changes each object only once, so no later store can make up for one that was missed.
   */
  public static void storesOfAThreadThatWakesDuringTheSharingArrive() throws Exception {
    Semaphore never = new Semaphore(0);
    AtomicInteger wrong = new AtomicInteger();
    for (int trial = 0; trial < 3 * TRIALS; trial++) {
      Tally[] tallies = new Tally[2000];
      Arrays.setAll(tallies, i -> new Tally());
      Box<Tally[]> box = new Box<>();
      AtomicInteger stores = new AtomicInteger();
      Thread reader =
          spawnElsewhere(() -> {
            Tally[] taken = box.take();
            Suite.until(() -> box.isDone);
            int sum = Arrays.stream(taken).mapToInt(tally -> tally.count).sum();
            wrong.addAndGet(sum == stores.get() ? 0 : 1);
          });
      box.value = tallies;
      int next = 0;
      while (next < tallies.length && !box.isTaken) {
        never.tryAcquire(50, TimeUnit.MICROSECONDS);
        tallies[next++].count++;
      }
      stores.set(next);
      box.isDone = true;
      Suite.join(reader);
    }
    print(wrong);
  }

  private static final class Workspace {
    final int[] buffer = new int[3000];
    volatile int round;
  }

  /** No other JVM has a mirror of the buffer while its thread rewrites it. */
  public static void bufferOfOneThreadIsCompleteWhenAnotherNeedsIt() throws Exception {
    int rounds = 30;
    // The first workspace shows that buffers are needed, so the others are shared unasked.
    for (int trial = 0; trial < 3; trial++) {
      Box<Workspace> box = new Box<>();
      Thread worker =
          spawnElsewhere(() -> {
            Workspace own = new Workspace();
            box.value = own;
            Suite.until(() -> box.isTaken);
            for (int round = 1; round <= rounds; round++) {
              for (int i = 0; i < own.buffer.length; i++) {
                own.buffer[i] += round * i;
              }
              own.round = round;
              Thread.sleep(10);
            }
            Suite.until(() -> box.isDone);
            own.buffer[7] = -1;
          });
      Workspace workspace = box.take();
      Suite.until(() -> workspace.round == rounds);
      print(Arrays.hashCode(workspace.buffer));
      box.isDone = true;
      worker.join();
      print(workspace.buffer[7]);
    }
  }
}
