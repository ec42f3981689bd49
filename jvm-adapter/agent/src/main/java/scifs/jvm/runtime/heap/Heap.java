package scifs.jvm.runtime.heap;

import java.util.function.LongSupplier;
import jdk.internal.misc.Unsafe;
import scifs.jvm.runtime.Native;

/** This JVM's attachment to the shared heap. */
public final class Heap {
  public static final Unsafe U = Unsafe.getUnsafe();

  public static final int PAGE_SHIFT = 12;
  public static final int PAGE_BYTES = 1 << PAGE_SHIFT;

  /** An allocation fails after this many collections, even if other threads take what they free. */
  private static final int COLLECTIONS_MAX = 16;

  /** What other threads allocated during one collection can only be freed by the next. */
  private static final int FUTILE_COLLECTIONS_MAX = 2;

  /** Abandons an attempt of {@link #retrying}, whose lane must be released before the next. */
  private static final class Retry extends RuntimeException {
    private static final long serialVersionUID = 1;

    Retry() {
      super(null, null, false, false);
    }
  }

  private static final Retry FULL = new Retry();
  private static final Retry CONFLICT = new Retry();

  /** Distinguishes this JVM from all others that use the heap, in words that a user understands. */
  private static String jvmName;

  private static long lowestAddress;
  private static long bytes;

  private Heap() {}

  /** Loads the native library and maps the heap. */
  public static void open(
      String library, String path, boolean trustsWriters, int reportDescriptor, String name) {
    System.load(library);
    jvmName = name;
    lowestAddress = Native.open(path, trustsWriters, reportDescriptor);
    bytes = Native.capacity();
  }

  public static String jvmName() {
    return jvmName;
  }

  public static long lowestAddress() {
    return lowestAddress;
  }

  public static long bytes() {
    return bytes;
  }

  public static boolean contains(long address) {
    return address >= lowestAddress && address - lowestAddress < bytes;
  }

  /** Ends the job. The result lets callers write {@code throw}. */
  public static Error fail(String reason) {
    Native.abort(reason);
    return new InternalError(reason);
  }

  /**
   * Returns the result of an allocating function. If that means that the heap is full, it abandons
   * the current attempt of {@link #retrying} instead.
   */
  public static long check(long result) {
    if (result == 0) {
      throw FULL;
    }
    return result;
  }

  /** Returns what to throw if another thread is promoting an object that this one needs. */
  public static RuntimeException conflict() {
    return CONFLICT;
  }

  /**
   * Runs an operation in the thread's {@link Lane}. It is repeated after a collection if the heap
   * is full, and with all lanes held after a conflict.
   */
  public static long retrying(LongSupplier operation) {
    Lane lane = Lane.current();
    boolean hasConflicted = false;
    int collections = 0;
    int futile = 0;
    while (true) {
      try {
        if (hasConflicted) {
          return Lane.exclusively(operation);
        }
        synchronized (lane) {
          return operation.getAsLong();
        }
      } catch (Retry reason) {
        // Only the outermost operation can release the lane, so that one must be repeated.
        if (Thread.holdsLock(lane)) {
          throw reason;
        }
        if (reason == CONFLICT) {
          hasConflicted = true;
          continue;
        }
      }
      if (collections == COLLECTIONS_MAX || futile == FUTILE_COLLECTIONS_MAX) {
        throw new OutOfMemoryError("The shared heap is full; raise --heap");
      }
      long freedBytes = Native.collect();
      collections++;
      futile = freedBytes == 0 ? futile + 1 : 0;
    }
  }
}
