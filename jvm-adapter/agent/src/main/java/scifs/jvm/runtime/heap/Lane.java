package scifs.jvm.runtime.heap;

import java.util.function.LongSupplier;
import jdk.internal.misc.Unsafe;

/**
 * The lock that a thread holds while it allocates shared objects or creates mirrors. Threads are
 * spread over the lanes, so they rarely wait for each other. The collector takes all of them.
 *
 * <p>The holder of a lane must not run the application's code, load its classes or wait for a
 * collection.
 */
public final class Lane {
  /** A prime, because the threads of one JVM often have IDs with a constant distance. */
  public static final int COUNT = 61;

  private static final Unsafe U = Unsafe.getUnsafe();
  private static final long THREAD_ID = U.objectFieldOffset(Thread.class, "tid");
  private static final Lane[] ALL = new Lane[COUNT];

  static {
    for (int i = 0; i < COUNT; i++) {
      ALL[i] = new Lane(i);
    }
  }

  public final int number;

  private Lane(int number) {
    this.number = number;
  }

  public static Lane of(Thread thread) {
    return ALL[(int) (U.getLong(thread, THREAD_ID) % COUNT)];
  }

  public static Lane current() {
    return of(Thread.currentThread());
  }

  /** Runs an operation while this thread holds all lanes. It must not hold one yet. */
  public static long exclusively(LongSupplier operation) {
    return lockFrom(0, operation);
  }

  private static long lockFrom(int number, LongSupplier operation) {
    if (number == COUNT) {
      return operation.getAsLong();
    }
    synchronized (ALL[number]) {
      return lockFrom(number + 1, operation);
    }
  }

  /** Runs an operation without a result in the same way. */
  public static void runExclusively(Runnable operation) {
    exclusively(
        () -> {
          operation.run();
          return 0;
        });
  }
}
