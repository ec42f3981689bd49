package scifs.jvm.runtime.heap;

import java.util.function.LongSupplier;
import jdk.internal.misc.Unsafe;
import scifs.jvm.runtime.Native;

/** This JVM's attachment to the shared heap. */
public final class Heap {
  public static final Unsafe U = Unsafe.getUnsafe();

  public static final int PAGE_SHIFT = 12;
  public static final int PAGE_BYTES = 1 << PAGE_SHIFT;

  /**
   * Guards allocation, the table of mirrors, and every transfer of state between the Java objects
   * and the heap. Its holder must not run the application's code, load its classes, or wait for a
   * collection or for another JVM's answer.
   */
  public static final Object LOCK = new Object();

  /** An allocation fails after this many collections, even if other threads take what they free. */
  private static final int COLLECTIONS_MAX = 16;

  /** What other threads allocated during one collection can only be freed by the next. */
  private static final int FUTILE_COLLECTIONS_MAX = 2;

  /** Abandons an attempt of {@link #retrying}, which must release the lock before it collects. */
  private static final class Full extends RuntimeException {
    private static final long serialVersionUID = 1;

    Full() {
      super(null, null, false, false);
    }
  }

  private static final Full FULL = new Full();

  /** Distinguishes this JVM from all others that use the heap, in words that a user understands. */
  private static String jvmName;

  private static long lowestAddress;
  private static long bytes;

  private Heap() {}

  /** Loads the native library and maps the heap. */
  @SuppressWarnings("restricted") // This class becomes part of java.base, which may load libraries.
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

  /** Returns how much the objects may take up. A lazy heap has several times as many addresses. */
  public static long capacityBytes() {
    return Native.lazyStart() - lowestAddress;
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

  /** Runs an operation under the {@link #LOCK}, and returns false if the heap was too full. */
  public static boolean attempt(LongSupplier operation) {
    synchronized (LOCK) {
      try {
        operation.getAsLong();
        return true;
      } catch (Full full) {
        return false;
      }
    }
  }

  /** Runs an operation under the {@link #LOCK}. It is repeated after a collection if necessary. */
  public static long retrying(LongSupplier operation) {
    return retrying(operation, false);
  }

  /** If the operation is optional, the caller catches the error for a heap that stays full. */
  public static long retrying(LongSupplier operation, boolean isOptional) {
    int collections = 0;
    int futile = 0;
    while (true) {
      try {
        synchronized (LOCK) {
          return operation.getAsLong();
        }
      } catch (Full full) {
        // Only the outermost operation can release the lock, so that one must be repeated.
        if (Thread.holdsLock(LOCK)) {
          throw full;
        }
      }
      if (collections == COLLECTIONS_MAX || futile == FUTILE_COLLECTIONS_MAX) {
        throw isOptional ? Exhaustion.internalError() : Exhaustion.error();
      }
      // Soft references are cleared only if a routine collection has not made room.
      long freedBytes = Native.collect(collections > 0);
      collections++;
      futile = freedBytes == 0 ? futile + 1 : 0;
    }
  }
}
