package programs;

import static programs.Suite.compute;
import static programs.Suite.parallel;
import static programs.Suite.print;
import static programs.Suite.remotely;
import static programs.Suite.spawn;
import static programs.Suite.thrown;
import static programs.Suite.until;

import java.util.ArrayList;
import java.util.Arrays;
import java.util.concurrent.CyclicBarrier;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import scifs.Cluster;

/** Monitors, volatile and final fields, and the other guarantees of the memory model. */
public final class MonitorCases {
  /** The JVM walks the whole stack for each overflow, so a small one saves time. */
  private static final int SMALL_STACK_BYTES = 224 * 1024;

  public static void main(String[] args) throws Exception {
    Suite.run(MonitorCases.class, args);
  }

  static class Counter {
    int value;

    synchronized void add(int depth) {
      if (depth == 0) {
        value++;
      } else {
        add(depth - 1);
      }
    }

    synchronized void fail() {
      value++;
      throw new IllegalStateException();
    }
  }

  static class Buffer {
    private Integer item;

    synchronized void put(int value) throws InterruptedException {
      while (item != null) {
        wait();
      }
      item = value;
      notifyAll();
    }

    synchronized int take() throws InterruptedException {
      while (item == null) {
        wait();
      }
      int value = item;
      item = null;
      notifyAll();
      return value;
    }
  }

  static class Flags {
    static volatile boolean stop;
    volatile boolean ready;
    volatile int x;
    volatile int y;
    volatile long wide;
    volatile Frozen instance;
    Frozen racy;
    int data;
  }

  static class Frozen {
    final int number;
    final int[] table;

    Frozen(int number) {
      this.number = number;
      table = new int[] {number, number};
    }
  }

  public static void reentrantMutualExclusion() {
    Counter counter = new Counter();
    parallel(
        6,
        id -> {
          for (int i = 0; i < 100; i++) {
            counter.add(2);
          }
        });
    print(counter.value);
  }

  public static void anyObjectIsALock() {
    for (Object lock :
        new Object[] {
          new Object(), new int[0], new ArrayList<>(), String.class, TimeUnit.DAYS, new Thread()
        }) {
      int[] counter = {0};
      parallel(
          4,
          id -> {
            synchronized (lock) {
              int seen = counter[0];
              Thread.sleep(3);
              counter[0] = seen + 1;
            }
          });
      print(counter[0]);
    }
  }

  public static void lockHeldDuringPublication() throws Exception {
    Counter counter = new Counter();
    Thread thread;
    synchronized (counter) {
      thread = spawn(() -> counter.add(0));
      Thread.sleep(50);
      print(counter.value, Thread.holdsLock(counter), compute(() -> Thread.holdsLock(counter)));
    }
    thread.join();
    print(counter.value, Thread.holdsLock(counter));
  }

  public static void waitOnLockTakenBeforePublication() throws Exception {
    Counter counter = new Counter();
    synchronized (counter) {
      synchronized (counter) {
        spawn(() -> {
          synchronized (counter) {
            counter.value = 1;
            counter.notify();
          }
        });
        while (counter.value == 0) {
          counter.wait();
        }
      }
      print(counter.value, Thread.holdsLock(counter));
    }
  }

  public static void exceptionReleasesTheLock() {
    Counter counter = new Counter();
    print(compute(() -> thrown(counter::fail)), thrown(counter::fail));
    remotely(() -> counter.add(0));
    print(counter.value);
  }

  public static void orderedTransfers() {
    Counter[] accounts = {new Counter(), new Counter(), new Counter()};
    parallel(
        4,
        id -> {
          for (int i = 0; i < 30; i++) {
            Counter from = accounts[id % 2];
            Counter to = accounts[2];
            synchronized (from) {
              synchronized (to) {
                from.value -= i;
                to.value += i;
              }
            }
          }
        });
    print(accounts[0].value, accounts[1].value, accounts[2].value);
  }

  public static void producersAndConsumers() {
    Buffer buffer = new Buffer();
    int[] sums = new int[4];
    parallel(
        4,
        id -> {
          for (int i = 1; i <= 30; i++) {
            if (id < 2) {
              buffer.put(i);
            } else {
              sums[id] += buffer.take();
            }
          }
        });
    print(sums[2] + sums[3]);
  }

  public static void eachNotifyWakesAWaiter() {
    Counter waiting = new Counter();
    parallel(
        5,
        id -> {
          if (id < 4) {
            synchronized (waiting) {
              waiting.value++;
              waiting.wait();
            }
            return;
          }
          until(() -> {
            synchronized (waiting) {
              return waiting.value == 4;
            }
          });
          for (int i = 0; i < 4; i++) {
            synchronized (waiting) {
              waiting.notify();
            }
          }
        });
    print(waiting.value);
  }

  public static void timedWait() throws Exception {
    Object lock = compute(Object::new);
    synchronized (lock) {
      lock.wait(5);
      lock.wait(0, 500);
      TimeUnit.MILLISECONDS.timedWait(lock, 1);
      print(Thread.holdsLock(lock), thrown(() -> lock.wait(-1)));
    }
  }

  public static void interruptedWaitReacquiresTheLock() throws Exception {
    Object lock = new Object();
    Thread thread =
        spawn(() -> {
          synchronized (lock) {
            print(thrown(lock::wait), Thread.holdsLock(lock), Thread.interrupted());
          }
        });
    Thread.sleep(20);
    thread.interrupt();
    thread.join();
  }

  public static void illegalMonitorState() {
    Object lock = compute(Object::new);
    print(thrown(lock::wait), thrown(lock::notify));
    synchronized (lock) {
      print(compute(() -> thrown(lock::notifyAll)));
    }
  }

  public static void threadExitNotifiesItsMonitor() throws Exception {
    Thread thread = spawn(() -> Thread.sleep(30));
    synchronized (thread) {
      while (thread.isAlive()) {
        thread.wait();
      }
    }
    print(thread.getState());
  }

  public static void volatilePublishesPlainWrites() throws Exception {
    Flags flags = new Flags();
    int[] payload = new int[3000];
    Thread reader =
        spawn(() -> {
          while (!flags.ready) {
            Thread.onSpinWait();
          }
          print(flags.data, payload[0], payload[2999]);
        });
    Thread.sleep(20);
    Arrays.fill(payload, 7);
    flags.data = 42;
    flags.ready = true;
    reader.join();
  }

  public static void staticVolatileStopsAHotLoop() throws Exception {
    Thread thread =
        spawn(() -> {
          while (!Flags.stop) {}
        });
    Thread.sleep(100);
    Flags.stop = true;
    thread.join();
    print("stopped");
  }

  public static void volatilesAreSequentiallyConsistent() {
    Flags[] rounds = Stream.generate(Flags::new).limit(40).toArray(Flags[]::new);
    int[][] seen = new int[2][rounds.length];
    CyclicBarrier barrier = new CyclicBarrier(2);
    parallel(
        2,
        id -> {
          for (int i = 0; i < rounds.length; i++) {
            barrier.await();
            if (id == 0) {
              rounds[i].x = 1;
              seen[0][i] = rounds[i].y;
            } else {
              rounds[i].y = 1;
              seen[1][i] = rounds[i].x;
            }
          }
        });
    print(IntStream.range(0, rounds.length).filter(i -> seen[0][i] + seen[1][i] == 0).count());
  }

  public static void volatileLongsDoNotTear() {
    Flags flags = new Flags();
    parallel(
        4,
        id -> {
          for (int i = 0; i < 200; i++) {
            flags.wide = -(id & 1);
            long seen = flags.wide;
            if (seen != 0 && seen != -1) {
              flags.ready = true;
            }
          }
        });
    print(flags.ready);
  }

  public static void doubleCheckedLocking() {
    Flags flags = new Flags();
    parallel(
        4,
        id -> {
          if (flags.instance == null) {
            synchronized (flags) {
              if (flags.instance == null) {
                flags.instance = new Frozen(++flags.data);
              }
            }
          }
        });
    print(flags.data, flags.instance.table);
  }

  public static void finalFieldsPublishedByARace() throws Exception {
    Flags flags = new Flags();
    Thread reader =
        spawn(() -> {
          int broken = 0;
          while (!flags.ready) {
            Frozen seen = flags.racy;
            if (seen != null && (seen.number == 0 || seen.table[1] != seen.number)) {
              broken++;
            }
            Thread.yield();
          }
          print(broken);
        });
    for (int i = 1; i <= 200; i++) {
      flags.racy = new Frozen(i);
      LockSupport.parkNanos(100_000);
    }
    flags.ready = true;
    reader.join();
  }

  /** Relies on more than the memory model promises, as many old programs do. */
  public static void spinOnArrayElementWithYield() {
    int[] turn = {0};
    parallel(
        2,
        id -> {
          for (int i = id; i < 20; i += 2) {
            while (turn[0] != i) {
              Thread.yield();
            }
            turn[0] = i + 1;
          }
        });
    print(turn[0]);
  }

  /** Tries an action at the end of the stack, and then one frame higher until it fits. */
  private static void atEndOfStack(Suite.Action action) throws Throwable {
    try {
      atEndOfStack(action);
    } catch (StackOverflowError e) {
      action.run();
    }
  }

  public static void stackOverflowLeavesNoMonitorLocked() {
    Counter counter = new Counter();
    // This shares the counter. A local one could overflow after the addition, and then repeat it.
    parallel(2, id -> counter.add(1));
    Suite.Action enter = () -> counter.add(1);
    Suite.Action signal =
        () -> {
          counter.notifyAll();
          counter.wait(1);
        };
    Suite.Action overflow =
        () -> {
          for (int round = 0; round < 5; round++) {
            atEndOfStack(enter);
            synchronized (counter) {
              atEndOfStack(signal);
            }
          }
        };
    Runnable task = () -> print(thrown(overflow));
    Thread first = Suite.start(new Thread(null, task, "first", SMALL_STACK_BYTES));
    Thread second = new Thread(null, task, "second", SMALL_STACK_BYTES);
    Cluster.startAt(second, Cluster.node());
    Suite.join(first);
    Suite.join(second);
    counter.add(0);
    print(counter.value);
  }
}
