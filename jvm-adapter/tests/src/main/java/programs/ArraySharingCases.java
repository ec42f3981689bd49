package programs;

import static programs.Suite.compute;
import static programs.Suite.parallel;
import static programs.Suite.print;
import static programs.Suite.spawn;

import java.lang.invoke.MethodHandles;
import java.lang.invoke.VarHandle;
import java.nio.ByteOrder;
import java.util.Arrays;
import java.util.List;
import java.util.concurrent.CyclicBarrier;
import java.util.concurrent.SynchronousQueue;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicIntegerArray;
import java.util.concurrent.atomic.AtomicLongArray;
import java.util.concurrent.locks.LockSupport;
import java.util.function.IntConsumer;
import java.util.function.IntUnaryOperator;
import java.util.stream.IntStream;

/** Threads in different JVMs write to the same pages of primitive arrays. */
public final class ArraySharingCases {
  public static void main(String[] args) throws Exception {
    Suite.run(ArraySharingCases.class, args);
  }

  private static final int ROUNDS = 20;
  private static final int TURNS = 400;
  private static final int LENGTH = 5000;
  private static final int INCREMENTS = 20_000;

  /** Gives an array pages of its own, which no earlier case has used for synchronization. */
  private static final int OWN_PAGES = 20_000;

  private static final VarHandle INTS = MethodHandles.arrayElementVarHandle(int[].class);
  private static final VarHandle BYTES = MethodHandles.arrayElementVarHandle(byte[].class);
  private static final VarHandle LONG_VIEW =
      MethodHandles.byteArrayViewVarHandle(long[].class, ByteOrder.nativeOrder());

  /** Two threads own alternating elements. */
  private static final class Interleaved {
    final byte[] bytes = new byte[LENGTH];
    final int[] ints = new int[LENGTH];

    void write(int id, int round) {
      for (int i = id; i < LENGTH; i += 2) {
        bytes[i] = (byte) (round + i);
        ints[i] = round * 0x01010101 + i;
      }
    }

    int countWrong(int round) {
      int wrong = 0;
      for (int i = 0; i < LENGTH; i++) {
        wrong += bytes[i] == (byte) (round + i) && ints[i] == round * 0x01010101 + i ? 0 : 1;
      }
      return wrong;
    }
  }

  /** Returns once both threads have reached a step. Steps count from one. */
  private interface Barrier {
    void await(int id, int step) throws Exception;
  }

  private static void exchange(Barrier barrier) {
    Interleaved data = new Interleaved();
    AtomicInteger wrong = new AtomicInteger();
    parallel(
        2,
        id -> {
          int count = 0;
          for (int round = 1; round <= ROUNDS; round++) {
            data.write(id, round);
            barrier.await(id, 2 * round - 1);
            count += data.countWrong(round);
            barrier.await(id, 2 * round);
          }
          wrong.addAndGet(count);
        });
    print(wrong, data.countWrong(ROUNDS));
  }

  /** Builds a barrier that never sleeps in the cluster, so that only the flag publishes data. */
  private static Barrier polling(IntConsumer arrive, IntUnaryOperator stepOf) {
    return (id, step) -> {
      arrive.accept(id);
      while (stepOf.applyAsInt(1 - id) < step) {
        Thread.yield();
      }
    };
  }

  private static Barrier monitor(Object lock, int[] steps) {
    return (id, step) -> {
      synchronized (lock) {
        steps[id] = step;
        lock.notifyAll();
        while (steps[1 - id] < step) {
          lock.wait();
        }
      }
    };
  }

  public static void racingWritesDoNotMixTheirBytes() {
    char[] chars = new char[OWN_PAGES];
    int[] ints = new int[OWN_PAGES];
    long[] longs = new long[OWN_PAGES];
    IntUnaryOperator bits =
        i -> Integer.bitCount(chars[i]) + Integer.bitCount(ints[i]) + Long.bitCount(longs[i]);
    CyclicBarrier barrier = new CyclicBarrier(2);
    parallel(
        2,
        id -> {
          // Both JVMs get a copy of every page first.
          IntStream.range(0, OWN_PAGES).map(bits).sum();
          barrier.await();
          for (int i = 0; i < OWN_PAGES; i++) {
            chars[i] = (char) (1 << 8 * id);
            ints[i] = 1 << 24 * id;
            longs[i] = 1L << 56 * id;
          }
        });
    print(IntStream.range(0, OWN_PAGES).filter(i -> bits.applyAsInt(i) != 3).count());
  }

  public static void adjacentElementsWithMonitor() {
    exchange(monitor(new Object(), new int[2]));
  }

  public static void adjacentElementsWithMonitorOfArray() {
    int[] steps = new int[OWN_PAGES];
    exchange(monitor(steps, steps));
  }

  public static void adjacentElementsWithVolatileFields() {
    class Flag {
      volatile int step;
    }
    Flag[] flags = {new Flag(), new Flag()};
    exchange(polling(id -> flags[id].step++, id -> flags[id].step));
  }

  /** Only the reference is volatile, but this works on real processors. */
  public static void adjacentElementsWithVolatileArray() {
    // Only the reference is volatile, so a store to an element would order nothing.
    class Flag {
      volatile int[] step = new int[1];
    }
    Flag[] flags = {new Flag(), new Flag()};
    IntConsumer arrive =
        id -> {
          int[] next = new int[1];
          next[0] = flags[id].step[0] + 1;
          flags[id].step = next;
        };
    exchange(polling(arrive, id -> flags[id].step[0]));
  }

  public static void adjacentElementsWithFences() {
    int[] steps = new int[OWN_PAGES];
    IntConsumer arrive =
        id -> {
          VarHandle.releaseFence();
          steps[OWN_PAGES / 2 + id]++;
        };
    exchange(polling(arrive, id -> steps[OWN_PAGES / 2 + id]));
  }

  /** Unless each way of waiting publishes the turn, this takes longer than a job may. */
  public static void pollingPlainElements() {
    List<Suite.Action> pauses =
        List.of(() -> Thread.yield(), () -> Thread.onSpinWait(), () -> Thread.sleep(1));
    for (Suite.Action pause : pauses) {
      int[] turns = new int[OWN_PAGES];
      parallel(
          2,
          id -> {
            for (int turn = id; turn < TURNS; turn += 2) {
              while (turns[OWN_PAGES / 2] != turn) {
                pause.run();
              }
              turns[OWN_PAGES / 2]++;
            }
          });
      print(turns[OWN_PAGES / 2]);
    }
  }

  public static void adjacentElementsWithAtomicArray() {
    AtomicIntegerArray steps = new AtomicIntegerArray(OWN_PAGES);
    exchange(polling(steps::incrementAndGet, steps::get));
  }

  public static void adjacentElementsWithReleaseAndAcquire() {
    int[] steps = new int[OWN_PAGES];
    exchange(
        polling(
            id -> INTS.setRelease(steps, id, steps[id] + 1),
            id -> (int) INTS.getAcquire(steps, id)));
  }

  public static void adjacentElementsWithCyclicBarrier() {
    CyclicBarrier barrier = new CyclicBarrier(2);
    exchange((id, step) -> barrier.await());
  }

  public static void adjacentElementsWithQueue() {
    SynchronousQueue<Integer> queue = new SynchronousQueue<>();
    exchange((id, step) -> {
      if (id == 0) {
        queue.put(step);
      } else {
        queue.take();
      }
    });
  }

  public static void adjacentElementsWithStartAndJoin() {
    Interleaved data = new Interleaved();
    int wrong = 0;
    for (int i = 1; i <= 5; i++) {
      int round = i;
      parallel(2, id -> data.write(id, round));
      wrong += data.countWrong(round) + compute(() -> data.countWrong(round));
    }
    print(wrong);
  }

  public static void copiesOfLargeArraysAreCurrent() {
    int[] large = new int[100_000];
    for (int round = 1; round <= 3; round++) {
      Arrays.fill(large, round);
      print(compute(() -> Arrays.stream(large.clone()).sum()));
    }
  }

  /** Runs an increment in two JVMs at once. */
  private static void contend(Runnable increment) {
    CyclicBarrier start = new CyclicBarrier(2);
    parallel(
        2,
        id -> {
          for (int i = 0; i < INCREMENTS; i++) {
            if (i % (INCREMENTS / 10) == 0) {
              start.await();
            }
            increment.run();
          }
        });
  }

  public static void atomicArrays() {
    AtomicIntegerArray ints = new AtomicIntegerArray(OWN_PAGES);
    AtomicLongArray longs = new AtomicLongArray(OWN_PAGES);
    contend(() -> ints.incrementAndGet(OWN_PAGES - 1));
    contend(() -> longs.updateAndGet(OWN_PAGES / 2, value -> value + 3));
    print(ints.get(OWN_PAGES - 1), longs.get(OWN_PAGES / 2));
  }

  public static void atomicsOnBytesBesidePlainStores() {
    byte[] bytes = new byte[OWN_PAGES];
    Thread plain =
        spawn(() -> {
          for (int i = 0; i < 100; i++) {
            bytes[OWN_PAGES / 2 + 1]++;
            LockSupport.parkNanos(100_000);
          }
        });
    // The result is not boxed, because C2 of JDK 17 fails to extend its sign.
    contend(() -> {
      BYTES.getAndAdd(bytes, OWN_PAGES / 2, (byte) 1);
    });
    Suite.until(() -> !plain.isAlive());
    print(bytes[OWN_PAGES / 2], bytes[OWN_PAGES / 2 + 1]);
  }

  public static void atomicsThroughViews() {
    byte[] bytes = new byte[OWN_PAGES];
    // JDK 23 and later allow only plain access through a view of an array.
    if (LONG_VIEW.isAccessModeSupported(VarHandle.AccessMode.GET_AND_ADD)) {
      contend(() -> LONG_VIEW.getAndAdd(bytes, OWN_PAGES / 2, 1L));
    }
    print((long) LONG_VIEW.get(bytes, OWN_PAGES / 2));
  }

  public static void monitorsOfArraysExclude() {
    for (long[] counters : new long[][] {new long[1], new long[OWN_PAGES]}) {
      int last = counters.length - 1;
      contend(() -> {
        synchronized (counters) {
          counters[last]++;
        }
      });
      print(counters[last]);
    }
  }

  /** The reader already has a copy of the page on which the next array is allocated. */
  public static void finalFieldsPublishedThroughRace() throws InterruptedException {
    record Message(int number, int[] values, String text) {}
    Message[] latest = {new Message(0, new int[8], "0")};
    AtomicInteger wrong = new AtomicInteger();
    Thread reader =
        spawn(() -> {
          for (int number = 0; number < 200; Thread.yield()) {
            Message message = latest[0];
            number = message.number;
            boolean isIntact =
                message.values.length == 8
                    && message.values[7] == number
                    && message.text.equals(Integer.toString(number));
            wrong.addAndGet(isIntact ? 0 : 1);
          }
        });
    for (int number = 1; number <= 200; number++) {
      int[] values = new int[8];
      Arrays.fill(values, number);
      latest[0] = new Message(number, values, Integer.toString(number));
      LockSupport.parkNanos(200_000);
    }
    reader.join();
    print(wrong);
  }
}
