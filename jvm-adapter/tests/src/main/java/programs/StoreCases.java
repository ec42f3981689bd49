package programs;

import static programs.Suite.compute;
import static programs.Suite.parallel;
import static programs.Suite.print;
import static programs.Suite.remotely;
import static programs.Suite.spawn;

import java.lang.invoke.MethodHandles;
import java.lang.invoke.VarHandle;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.nio.channels.Pipe;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicIntegerArray;
import java.util.concurrent.atomic.AtomicReference;
import java.util.concurrent.locks.LockSupport;
import java.util.stream.Stream;
import programs.Suite.Action;
import programs.Suite.Source;

/** Threads that overwrite shared references at a high rate, and hand over the last value. */
public final class StoreCases {
  private static final int STORES = 300_000;

  private static Value scratch;

  record Value(int number) {}

  /** A shared object whose field a thread overwrites. */
  static final class Cell implements Cloneable {
    public Value value;
    volatile boolean isDone;
    volatile boolean isRead;
    volatile Object message;
    volatile boolean[] flags = new boolean[1];
    boolean plainFlag;

    void churn() {
      for (int i = 0; i <= STORES; i++) {
        value = new Value(i);
      }
    }

    /** Waits without any action that could publish a store. */
    void spinUntilRead() {
      while (!isRead) {}
    }

    Cell copy() throws CloneNotSupportedException {
      return (Cell) clone();
    }
  }

  public static void main(String[] args) throws Exception {
    Suite.run(StoreCases.class, args);
  }

  /** Reads the cell after an edge from the thread that has written it, which then only spins. */
  private static void handOver(String name, Cell cell, Action release, Source<Boolean> acquire) {
    Thread writer =
        spawn(() -> {
          cell.churn();
          release.run();
          cell.spinUntilRead();
        });
    Suite.until(acquire);
    print(name, cell.value);
    cell.isRead = true;
    Suite.join(writer);
  }

  public static void volatileStoresPublish() {
    Cell first = new Cell();
    handOver("primitive", first, () -> first.isDone = true, () -> first.isDone);
    Cell second = new Cell();
    handOver("reference", second, () -> second.message = "", () -> second.message != null);
    Cell third = new Cell();
    handOver("flags", third, () -> third.flags[0] = true, () -> third.flags[0]);
  }

  public static void atomicsPublish() {
    AtomicInteger count = new AtomicInteger();
    handOver("add", new Cell(), count::incrementAndGet, () -> count.get() == 1);
    handOver("lazySet", new Cell(), () -> count.lazySet(2), () -> count.get() == 2);
    AtomicIntegerArray array = new AtomicIntegerArray(1);
    handOver("element", new Cell(), () -> array.set(0, 1), () -> array.get(0) == 1);
    AtomicReference<String> text = new AtomicReference<>();
    handOver("cas", new Cell(), () -> text.compareAndSet(null, ""), () -> text.get() != null);
    CountDownLatch latch = new CountDownLatch(1);
    handOver("latch", new Cell(), latch::countDown, () -> latch.getCount() == 0);
  }

  public static void nativeMemoryPublishes() {
    ByteBuffer buffer = ByteBuffer.allocateDirect(16).alignedSlice(8);
    VarHandle ints = MethodHandles.byteBufferViewVarHandle(int[].class, ByteOrder.nativeOrder());
    handOver(
        "buffer",
        new Cell(),
        () -> ints.setRelease(buffer, 0, 1),
        () -> (int) ints.getAcquire(buffer, 0) == 1);
  }

  public static void monitorsPublish() {
    Cell cell = new Cell();
    Action release =
        () -> {
          synchronized (cell) {
            cell.plainFlag = true;
          }
        };
    handOver(
        "exit",
        cell,
        release,
        () -> {
          synchronized (cell) {
            return cell.plainFlag;
          }
        });
  }

  public static void aPipePublishes() throws Exception {
    Pipe pipe = Pipe.open();
    Cell cell = new Cell();
    Thread reader =
        spawn(() -> {
          pipe.source().read(ByteBuffer.allocate(1));
          print(cell.value);
          cell.isRead = true;
        });
    cell.churn();
    pipe.sink().write(ByteBuffer.allocate(1));
    cell.spinUntilRead();
    reader.join();
  }

  public static void aLoopKeepsItsStoresToAnArrayThatWasJustAssigned() {
    int[][] latest = new int[1][];
    Cell other = new Cell();
    Thread writer =
        spawn(() -> {
          while (!other.isRead) {
            other.value = new Value(1);
          }
        });
    for (int i = 0; i < STORES; i++) {
      latest[0] = new int[8];
      scratch = new Value(i);
    }
    int[] array = latest[0];
    for (int i = 0; i < array.length; i++) {
      array[i] = other.value == null ? 1 : other.value.number;
    }
    other.isRead = true;
    Suite.join(writer);
    print(array);
  }

  public static void threadsPublish() {
    Thread main = Thread.currentThread();
    handOver(
        "interrupt",
        new Cell(),
        main::interrupt,
        () -> {
          while (!Thread.interrupted()) {
            LockSupport.park();
          }
          return true;
        });
    Cell cell = new Cell();
    remotely(cell::churn);
    print("join", cell.value);
    cell.value = null;
    cell.churn();
    print("start", compute(() -> cell.value));
  }

  /** The writer neither synchronizes nor stores again after it has set the flag. */
  public static void aRacingLoadSeesTheLastStoreOfAnIdleWriter() {
    Cell cell = new Cell();
    Thread writer =
        spawn(() -> {
          cell.churn();
          cell.plainFlag = true;
          cell.spinUntilRead();
        });
    Suite.until(() -> cell.plainFlag);
    print(cell.value);
    cell.isRead = true;
    Suite.join(writer);
  }

  /** The flag has a data race, but works on real processors. */
  public static void aPlainFlagIsFollowedByTheValue() {
    Cell cell = new Cell();
    Thread writer =
        spawn(() -> {
          cell.churn();
          cell.plainFlag = true;
          while (!cell.isRead) {
            scratch = new Value(0);
          }
        });
    Suite.until(() -> cell.plainFlag);
    print(cell.value);
    cell.isRead = true;
    Suite.join(writer);
  }

  public static void aThreadSeesItsOwnStores() {
    Cell cell = new Cell();
    Value[] array = new Value[4];
    Value[] other = new Value[4];
    remotely(() -> {
      VarHandle field = MethodHandles.lookup().findVarHandle(Cell.class, "value", Value.class);
      int wrong = 0;
      for (int i = 0; i < STORES; i++) {
        Value value = i % 7 == 0 ? null : new Value(i);
        cell.value = value;
        array[i % 4] = value;
        scratch = value;
        wrong += cell.value == value && array[i % 4] == value && scratch == value ? 0 : 1;
        if (i % 10_000 == 9_999) {
          wrong += cell.copy().value == value && array.clone()[3] == value ? 0 : 1;
          wrong += Cell.class.getField("value").get(cell) == value ? 0 : 1;
          wrong += field.getVolatile(cell) == value ? 0 : 1;
        }
        if (i % 60_000 == 19_999) {
          System.arraycopy(array, 0, other, 0, 4);
          wrong += Arrays.equals(array, other) ? 0 : 1;
        } else if (i % 60_000 == 39_999) {
          System.arraycopy(other, 0, array, 0, 4);
          wrong += Arrays.equals(array, other) && array[3] != value ? 0 : 1;
        } else if (i % 60_000 == 59_999) {
          wrong += field.compareAndSet(cell, value, new Value(0)) ? 0 : 1;
        }
      }
      print(wrong);
    });
    print(cell.value, array, scratch);
  }

  public static void collectionsOfATaskKeepTheirContents() {
    Map<Integer, Long> counts = new HashMap<>();
    ArrayDeque<String> recent = new ArrayDeque<>();
    remotely(() -> {
      Random random = new Random(1);
      for (int i = 0; i < STORES; i++) {
        int key = random.nextInt(3000);
        counts.merge(key, 1000L, Long::sum);
        if (i % 100 == 0) {
          counts.remove(key + 1);
        }
        recent.add("key " + key);
        if (recent.size() > 5) {
          recent.poll();
        }
      }
    });
    print(counts.size(), counts.hashCode(), recent);
  }

  /** Libraries cache immutable values like this. */
  public static void aRacyCacheHoldsOnlyWhatWasStored() {
    Value[] cache = new Value[64];
    AtomicInteger wrong = new AtomicInteger();
    parallel(
        3,
        index -> {
          for (int i = 0; i < STORES / 10; i++) {
            Value cached = cache[i % 64];
            if (cached != null && cached.number() % 64 != i % 64) {
              wrong.incrementAndGet();
            }
            cache[i % 64] = new Value(i);
          }
        });
    print(wrong, Arrays.stream(cache).allMatch(value -> value.number() >= STORES / 10 - 64));
  }

  private static final class TableHolder {
    static Object[] common;

    Object[] table;
    int version;
  }

  private static Object[] longTable(String label) {
    Object[] table = new Object[2000];
    table[0] = label;
    return table;
  }

  private static Object labelOf(Object[] table) {
    return table == null ? null : table[0];
  }

  /** A JVM gives a long array in a field no address until another JVM loads it. */
  public static void theLastStoreWinsOverALongArrayThatNobodyHasRead() {
    TableHolder holder = new TableHolder();
    Runnable[] overwrites = {
      () -> holder.table = longTable("long"),
      () -> holder.table = new Object[] {"short"},
      () -> holder.table = null,
      System::gc
    };
    for (Runnable overwrite : overwrites) {
      remotely(() -> holder.table = longTable("remote"));
      remotely(overwrite::run);
      print(labelOf(holder.table));

      remotely(() -> holder.table = longTable("remote"));
      overwrite.run();
      // The other JVM publishes the object again, which must not bring its array back.
      remotely(() -> holder.version++);
      print(labelOf(holder.table), compute(() -> labelOf(holder.table)));
    }
  }

  public static void aLongArrayThatNobodyHasReadKeepsItsIdentity() throws Exception {
    VarHandle field =
        MethodHandles.lookup().findVarHandle(TableHolder.class, "table", Object[].class);
    TableHolder holder = new TableHolder();
    remotely(() -> holder.table = TableHolder.common = longTable("both"));
    print(holder.table == TableHolder.common, labelOf(holder.table));

    Object[] own = longTable("own");
    holder.table = own;
    remotely(() -> holder.version++);
    print(field.compareAndSet(holder, own, longTable("swapped by its JVM")));
    print(compute(() -> labelOf(holder.table)));

    remotely(() -> holder.table = longTable("remote"));
    print(labelOf((Object[]) field.getAndSet(holder, longTable("swapped by another JVM"))));
    print(compute(() -> labelOf(holder.table)));
  }

  /** A JVM keeps only a limited number of arrays without an address. */
  public static void manyLongArraysThatNobodyHasReadArrive() {
    List<ArrayList<Integer>> lists = Stream.generate(ArrayList<Integer>::new).limit(100).toList();
    remotely(() -> lists.forEach(ArrayList::size));
    remotely(() -> {
      for (int i = 0; i < lists.size(); i++) {
        lists.get(i).ensureCapacity(2000);
        lists.get(i).add(i);
      }
    });
    print(lists.stream().mapToInt(list -> list.get(0)).sum());
  }
}
