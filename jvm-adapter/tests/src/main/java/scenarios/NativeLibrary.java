package scenarios;

import static programs.Suite.compute;
import static programs.Suite.print;

import java.io.IOException;
import java.lang.reflect.Field;
import java.lang.reflect.Method;
import java.nio.ByteBuffer;
import java.nio.file.Files;
import java.nio.file.Path;
import programs.Suite;

/** Calls the C library of {@code ForwardingTest}, which a thread in another JVM loads. */
public final class NativeLibrary {
  /** The library keeps the address of a counter in a field. */
  static final class Counter {
    long pointer;
    final int[] table = new int[100];

    /** Doubles the last element of the table. */
    native void doubleLast();

    native void create();

    synchronized native int add(Object values);

    native ByteBuffer view();

    static native long processId();
  }

  /** Passes its pointer to a static method, as the streams of zstd-jni do. */
  static final class Cell {
    /** Calls native code while the class is being initialized. */
    static final long FIRST = allocate();

    private final long pointer = allocate();

    int increment() {
      return incrementAt(pointer);
    }

    private static native long allocate();

    private static native int incrementAt(long pointer);
  }

  public static void main(String[] args) throws Exception {
    Suite.run(NativeLibrary.class, args);
  }

  /** The last address is valid in the JVM that reads it, as a pointer of rank 0 can be too. */
  public static void pointers() throws Exception {
    System.load(System.getProperty("library"));
    Class<?> type = Class.forName("sun.misc.Unsafe");
    Field instance = type.getDeclaredField("theUnsafe");
    instance.setAccessible(true);
    Object unsafe = instance.get(null);
    Method getByte = type.getMethod("getByte", long.class);
    long shared = (long) type.getMethod("allocateMemory", long.class).invoke(unsafe, 1);
    compute(() -> getByte.invoke(unsafe, shared));
    getByte.invoke(unsafe, Cell.FIRST);
    System.err.println("all accesses so far were safe");
    print(compute(() -> getByte.invoke(unsafe, firstMappedAddress())));
  }

  private static long firstMappedAddress() throws IOException {
    String line = Files.readAllLines(Path.of("/proc/thread-self/maps")).get(0);
    return Long.parseLong(line.substring(0, line.indexOf('-')), 16);
  }

  public static void calls() {
    Counter counter =
        compute(() -> {
          System.load(System.getProperty("library"));
          Counter created = new Counter();
          created.create();
          return created;
        });
    int[] values = {1, 2};
    print(counter.pointer != 0, counter.add(values), values);
    print(
        compute(() -> {
          synchronized (counter) {
            return counter.add(values);
          }
        }),
        compute(() -> counter.view().get(0)),
        counter.view().get(0));
    counter.table[99] = 21;
    counter.doubleLast();
    print(compute(() -> counter.table[99]));
    Cell cell = compute(Cell::new);
    print(cell.increment(), compute(cell::increment), cell.increment());
    print(Counter.processId() == Suite.pid(), compute(() -> Counter.processId() == Suite.pid()));
  }
}
