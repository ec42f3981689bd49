package programs;

import static programs.Suite.compute;
import static programs.Suite.parallel;
import static programs.Suite.print;
import static programs.Suite.remotely;
import static programs.Suite.spawn;
import static programs.Suite.thrown;
import static programs.Suite.until;

import java.util.Arrays;
import java.util.Collection;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.TreeMap;
import java.util.concurrent.ArrayBlockingQueue;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ConcurrentLinkedDeque;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.ConcurrentSkipListMap;
import java.util.concurrent.ConcurrentSkipListSet;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.CyclicBarrier;
import java.util.concurrent.Exchanger;
import java.util.concurrent.ForkJoinPool;
import java.util.concurrent.LinkedBlockingDeque;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.LinkedTransferQueue;
import java.util.concurrent.Phaser;
import java.util.concurrent.PriorityBlockingQueue;
import java.util.concurrent.Semaphore;
import java.util.concurrent.SynchronousQueue;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicIntegerArray;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.atomic.AtomicLongArray;
import java.util.concurrent.atomic.AtomicReference;
import java.util.concurrent.atomic.AtomicReferenceArray;
import java.util.concurrent.atomic.AtomicStampedReference;
import java.util.concurrent.atomic.DoubleAdder;
import java.util.concurrent.atomic.LongAccumulator;
import java.util.concurrent.atomic.LongAdder;
import java.util.concurrent.locks.AbstractQueuedSynchronizer;
import java.util.concurrent.locks.Condition;
import java.util.concurrent.locks.Lock;
import java.util.concurrent.locks.ReentrantLock;
import java.util.concurrent.locks.ReentrantReadWriteLock;
import java.util.concurrent.locks.StampedLock;
import java.util.stream.IntStream;
import java.util.stream.Stream;

/** The atomics, locks, synchronizers and collections of {@code java.util.concurrent}. */
public final class ConcurrentCases {
  public static void main(String[] args) throws Exception {
    Suite.run(ConcurrentCases.class, args);
  }

  static class Gate extends AbstractQueuedSynchronizer {
    private static final long serialVersionUID = 1;

    @Override
    protected int tryAcquireShared(int unused) {
      return getState() == 1 ? 1 : -1;
    }

    @Override
    protected boolean tryReleaseShared(int unused) {
      return compareAndSetState(0, 1);
    }
  }

  record Cell(int value, Cell next) {}

  /** Runs the worker 25 times on each of four threads, passing 0 to 99. */
  private static void contend(Suite.Worker worker) {
    parallel(
        4,
        id -> {
          for (int i = 0; i < 25; i++) {
            worker.run(id * 25 + i);
          }
        });
  }

  public static void atomics() {
    AtomicInteger count = new AtomicInteger();
    AtomicLong max = new AtomicLong();
    AtomicBoolean claimed = new AtomicBoolean();
    contend(i -> {
      count.addAndGet(claimed.compareAndSet(false, true) ? 1000 : 1);
      max.accumulateAndGet(i, Math::max);
    });
    print(count, max, claimed);
  }

  public static void atomicArrays() {
    AtomicIntegerArray ints = new AtomicIntegerArray(3);
    AtomicLongArray longs = new AtomicLongArray(2);
    AtomicReferenceArray<String> strings = new AtomicReferenceArray<>(new String[] {""});
    contend(i -> {
      ints.incrementAndGet(i % 3);
      longs.addAndGet(i % 2, i);
      strings.updateAndGet(0, text -> text + "x");
    });
    print(ints, longs, strings.get(0).length());
  }

  public static void lockFreeStack() {
    AtomicReference<Cell> top = new AtomicReference<>();
    contend(i -> top.updateAndGet(next -> new Cell(i, next)));
    print(Stream.iterate(top.get(), Objects::nonNull, Cell::next).mapToInt(Cell::value).sum());
  }

  public static void compareAndSetOnBoxesAndStamps() {
    AtomicReference<Long> box = new AtomicReference<>(1000L);
    AtomicStampedReference<String> stamped = new AtomicStampedReference<>("a", 0);
    contend(i -> box.updateAndGet(value -> value + 1));
    print(
        box,
        compute(() -> stamped.compareAndSet("a", "b", 0, 1)),
        stamped.compareAndSet("b", "c", 0, 2),
        stamped.getReference());
  }

  public static void adders() {
    LongAdder longs = new LongAdder();
    DoubleAdder doubles = new DoubleAdder();
    LongAccumulator max = new LongAccumulator(Math::max, 0);
    contend(i -> {
      longs.add(i);
      doubles.add(0.5);
      max.accumulate(i);
    });
    print(longs, doubles, max);
  }

  public static void locksExclude() {
    for (Lock lock :
        List.of(
            new ReentrantLock(),
            new ReentrantLock(true),
            new ReentrantReadWriteLock().writeLock(),
            new StampedLock().asWriteLock())) {
      int[] counter = {0};
      contend(i -> {
        lock.lock();
        counter[0]++;
        lock.unlock();
      });
      print(counter[0]);
    }
  }

  public static void lockOwnership() throws Exception {
    ReentrantLock lock = new ReentrantLock();
    lock.lock();
    lock.lock();
    remotely(() ->
        print(
            lock.isLocked(),
            lock.isHeldByCurrentThread(),
            lock.tryLock(5, TimeUnit.MILLISECONDS),
            thrown(lock::unlock)));
    Thread waiter = spawn(() -> print(thrown(lock::lockInterruptibly)));
    until(() -> lock.hasQueuedThread(waiter));
    waiter.interrupt();
    waiter.join();
    print(lock.getHoldCount());
  }

  public static void conditions() {
    Lock lock = new ReentrantLock();
    Condition changed = lock.newCondition();
    StringBuilder order = new StringBuilder();
    parallel(
        4,
        id -> {
          lock.lock();
          for (int i = 0; i < 5; i++) {
            while (order.length() % 4 != id) {
              changed.await();
            }
            order.append(id);
            changed.signalAll();
          }
          lock.unlock();
        });
    print(order);
  }

  public static void readersShareALock() {
    ReentrantReadWriteLock lock = new ReentrantReadWriteLock();
    CyclicBarrier allInside =
        new CyclicBarrier(4, () -> print(lock.getReadLockCount(), lock.writeLock().tryLock()));
    parallel(
        4,
        id -> {
          lock.readLock().lock();
          allInside.await();
          lock.readLock().unlock();
        });
    print(lock.writeLock().tryLock());
  }

  public static void optimisticRead() {
    StampedLock lock = new StampedLock();
    long stamp = lock.tryOptimisticRead();
    print(compute(() -> lock.validate(stamp)));
    remotely(() -> lock.unlockWrite(lock.writeLock()));
    print(lock.validate(stamp));
  }

  public static void latchAndCustomSynchronizer() {
    CountDownLatch arrived = new CountDownLatch(3);
    Gate gate = new Gate();
    parallel(
        4,
        id -> {
          if (id == 0) {
            arrived.await();
            gate.releaseShared(0);
          } else {
            arrived.countDown();
            gate.acquireShared(0);
          }
        });
    print(arrived.getCount(), gate.hasQueuedThreads());
  }

  public static void semaphore() {
    Semaphore permits = new Semaphore(2);
    AtomicInteger inside = new AtomicInteger();
    AtomicInteger peak = new AtomicInteger();
    contend(i -> {
      permits.acquire();
      peak.accumulateAndGet(inside.incrementAndGet(), Math::max);
      inside.decrementAndGet();
      permits.release();
    });
    print(peak.get() <= 2, permits.availablePermits());
  }

  public static void stencilWithBarrier() {
    double[][] grids = {{0, 0, 0, 0, 0, 64}, {0, 0, 0, 0, 0, 64}};
    CyclicBarrier barrier = new CyclicBarrier(4);
    parallel(
        4,
        id -> {
          for (int step = 0; step < 10; step++) {
            double[] from = grids[step % 2];
            grids[1 - step % 2][id + 1] = (from[id] + from[id + 2]) / 2;
            barrier.await();
          }
        });
    print(grids[0]);
  }

  public static void brokenBarrier() {
    CyclicBarrier barrier = new CyclicBarrier(2);
    print(
        compute(() -> thrown(() -> barrier.await(5, TimeUnit.MILLISECONDS))),
        thrown(barrier::await));
  }

  public static void phaser() {
    Phaser phaser = new Phaser(4);
    parallel(4, id -> IntStream.range(0, 5).forEach(i -> phaser.arriveAndAwaitAdvance()));
    print(phaser.getPhase());
  }

  public static void exchanger() {
    Exchanger<String> exchanger = new Exchanger<>();
    String[] received = new String[2];
    parallel(2, id -> received[id] = exchanger.exchange("from " + id));
    print(received[0], received[1]);
  }

  public static void blockingQueues() {
    List<BlockingQueue<Integer>> queues =
        List.of(
            new ArrayBlockingQueue<>(3),
            new LinkedBlockingQueue<>(3),
            new LinkedBlockingDeque<>(3),
            new PriorityBlockingQueue<>(),
            new SynchronousQueue<>(),
            new LinkedTransferQueue<>());
    for (BlockingQueue<Integer> queue : queues) {
      int[] sums = new int[4];
      parallel(
          4,
          id -> {
            for (int i = 0; i < 12; i++) {
              if (id < 2) {
                queue.put(i);
              } else {
                sums[id] += queue.take();
              }
            }
          });
      print(
          queue.getClass().getName(),
          sums[2] + sums[3],
          compute(() -> queue.poll(1, TimeUnit.MILLISECONDS)));
    }
  }

  public static void concurrentCollections() {
    List<Collection<Integer>> collections =
        List.of(
            new ConcurrentLinkedQueue<>(),
            new ConcurrentLinkedDeque<>(),
            new ConcurrentSkipListSet<>(),
            new CopyOnWriteArrayList<>(),
            ConcurrentHashMap.newKeySet());
    for (Collection<Integer> collection : collections) {
      contend(collection::add);
      print(
          collection.getClass().getName(),
          collection.size(),
          collection.stream().mapToInt(i -> i).sum());
    }
  }

  public static void concurrentMaps() {
    for (Map<String, Integer> map :
        List.<Map<String, Integer>>of(new ConcurrentHashMap<>(), new ConcurrentSkipListMap<>())) {
      contend(i -> map.merge("k" + i % 30, 1, Integer::sum));
      print(new TreeMap<>(map));
    }
  }

  public static void computeIfAbsentRunsOnce() {
    Map<Integer, AtomicInteger> map = new ConcurrentHashMap<>();
    AtomicInteger created = new AtomicInteger();
    contend(i ->
        map.computeIfAbsent(
                i % 5,
                key -> {
                  created.incrementAndGet();
                  return new AtomicInteger();
                })
            .incrementAndGet());
    print(map, created);
  }

  public static void threadLocalRandomsDiffer() {
    long[] values = new long[4];
    parallel(4, id -> values[id] = ThreadLocalRandom.current().nextLong());
    print(Arrays.stream(values).distinct().count());
  }

  /** These classes have plain fields and elements, which they order with fences. */
  public static void lockFreeClassesLoseNoWakeupAndNoStore() throws Exception {
    int rounds = 300;
    SynchronousQueue<Integer> requests = new SynchronousQueue<>();
    LinkedTransferQueue<Integer> replies = new LinkedTransferQueue<>();
    Exchanger<Integer> exchanger = new Exchanger<>();
    ConcurrentSkipListMap<Integer, int[]> map = new ConcurrentSkipListMap<>();
    int[] values = new int[rounds];
    int[] wrong = new int[2];
    Suite.parallel(
        2,
        id -> {
          for (int round = 0; round < rounds; round++) {
            if (id == 0) {
              requests.put(round);
              wrong[id] += replies.take() == round ? 0 : 1;
              values[round] = round + 1;
              map.put(round, values);
            } else {
              replies.transfer(requests.take());
              while (map.get(round) == null) {}
              wrong[id] += values[round] == round + 1 ? 0 : 1;
            }
            wrong[id] += exchanger.exchange(round) == round ? 0 : 1;
          }
        });
    ForkJoinPool pool = new ForkJoinPool(1);
    for (int round = 0; round < rounds; round++) {
      // The next task arrives while the worker is going to sleep.
      AtomicBoolean hasRun = new AtomicBoolean();
      pool.execute(() -> hasRun.set(true));
      while (!hasRun.get()) {}
    }
    pool.shutdown();
    print(wrong);
  }
}
