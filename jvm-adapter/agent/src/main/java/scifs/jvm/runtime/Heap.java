package scifs.jvm.runtime;

import java.util.function.LongSupplier;
import jdk.internal.misc.Unsafe;

/** This JVM's attachment to the shared heap, and the heap's named roots. */
public final class Heap {
  static final Unsafe U = Unsafe.getUnsafe();

  /**
   * Serializes allocation, the creation of mirrors and the collector's handshakes. Its holder must
   * not run the application's code, load its classes or wait for a collection.
   */
  static final Object LOCK = new Object();

  /** An allocation fails after this many collections, even if other threads take what they free. */
  private static final int COLLECTIONS_MAX = 16;

  /** Thrown under the lock, which must be released before the thread waits for a collection. */
  static final class Full extends RuntimeException {
    private static final long serialVersionUID = 1;

    private Full() {
      super(null, null, false, false);
    }
  }

  private static final Full FULL = new Full();

  /** Distinguishes this JVM from all others that use the heap, in words that a user understands. */
  private static String jvmName;

  private static long lowestAddress;
  private static long bytes;

  private Heap() {}

  public static void open(
      String library, String path, boolean trustsWriters, int reportDescriptor, String name) {
    System.load(library);
    jvmName = name;
    lowestAddress = Native.open(path, trustsWriters, reportDescriptor);
    bytes = Native.capacity();
    U.ensureClassInitialized(Pins.class);
    Jdk.initialize();
    if (!Marks.initialize()) {
      throw fail(
          "this JVM's object headers are not supported; use HotSpot with compressed class "
              + "pointers and without -XX:+UseCompactObjectHeaders");
    }
    Constants.activate();
    new ServiceThread("scifs-collector", new Collector()).start();
  }

  static String jvmName() {
    return jvmName;
  }

  static long lowestAddress() {
    return lowestAddress;
  }

  static long bytes() {
    return bytes;
  }

  /** Ends the job. The result lets callers write {@code throw}. */
  public static Error fail(String reason) {
    Native.abort(reason);
    return new InternalError(reason);
  }

  /** Returns the result of an allocating function, unless that means that the heap is full. */
  static long check(long result) {
    if (result == 0) {
      throw FULL;
    }
    return result;
  }

  /** Runs an operation under the lock, and again after a collection if the heap is full. */
  static long retrying(LongSupplier operation) {
    for (int collections = 0, futile = 0; ; collections++) {
      try {
        synchronized (LOCK) {
          Mirrors.relievePressure();
          return operation.getAsLong();
        }
      } catch (Full e) {
        if (Thread.holdsLock(LOCK)) {
          throw e;
        }
        // What other threads allocated during one collection can only be freed by the next.
        if (collections == COLLECTIONS_MAX || futile == 2) {
          throw new OutOfMemoryError("The shared heap is full; raise --heap");
        }
        futile = Native.collect() == 0 ? futile + 1 : 0;
      }
    }
  }

  /** Shares an object and everything that it refers to. */
  public static void share(Object object) {
    Addresses.share(object);
  }

  /** Binds a name to an object, or unbinds it if that is null. */
  public static void bind(String name, Object value, boolean mayReplace) {
    long address = Addresses.share(value);
    retrying(() -> check(Native.bind(name, address, mayReplace) ? 1 : 0));
    java.lang.ref.Reference.reachabilityFence(value);
  }

  /** Returns the object with this name, or null. */
  public static Object lookup(String name) {
    long address;
    synchronized (LOCK) {
      address = Native.lookup(name);
      if (address == 0) {
        return null;
      }
      Collector.PINNED.add(address);
    }
    return Materializer.materializePinned(address);
  }
}
