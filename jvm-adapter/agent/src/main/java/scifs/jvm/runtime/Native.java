package scifs.jvm.runtime;

/**
 * The functions of {@code libscifs_jvm.so}, which binds them by this class's qualified name. Those
 * that allocate return zero if the heap is full.
 */
public final class Native {
  private Native() {}

  /**
   * Maps the heap and attaches to its collector. Returns the lowest address of an object. Unless
   * its writers are trusted, a heap that another user owns or may write ends the JVM.
   */
  public static native long open(String path, boolean trustsWriters, int reportDescriptor);

  /** Returns the size of the range of addresses that objects can have. */
  public static native long capacity();

  /** Returns the address from which the heap's pages are lazy, or else its end. */
  public static native long lazyStart();

  /** Makes the page of an address strictly coherent on this node. */
  public static native void makeStrict(long address);

  /** Waits until this node's stores to lazy pages are visible on all nodes. */
  public static native void publish();

  /** Returns the number of copies that the heap's file is meant to have. */
  public static native int replicas();

  /** Waits until the present state of the heap is on its replicas. */
  public static native void sync();

  /** Syncs a heap that has replicas. If that fails, it prints a warning. */
  public static native void syncBeforeExit();

  /** Returns whether the job is restarted after a failure. */
  public static native boolean isRestartable();

  /** Waits until the launchers of a restartable job have saved its state directory. */
  public static native void checkpoint();

  /** Returns what has been saved under this name for these very inputs, or null. */
  public static native byte[] loadCached(String directory, String name, byte[] input);

  /** Saves an output, and returns a warning if that has failed, or else null. */
  public static native String saveCached(
      String directory, String name, byte[] input, byte[] output);

  /** Waits until this node has a copy of a range, or has failed to get one. */
  public static native void prefetch(long address, long bytes);

  /** Waits until this node may write a range, or has failed to get it. */
  public static native void prefetchForWriting(long address, long bytes);

  /** Fetches many ranges at once. The array has the address and the size of each. */
  public static native void prefetchRanges(long[] ranges, boolean isForWriting);

  /** Returns whether the current collection has reached an object. */
  public static native boolean isMarked(long address);

  /** Reports a reason to the launcher and kills this process. */
  public static native void abort(String reason);

  /**
   * Writes a line to this process's standard error. The program may have replaced {@code
   * System.err}, or hold its lock.
   */
  public static native void warn(String message);

  /**
   * Returns the ID of a type. Sizes and offsets count from the end of the heap's own 16-byte
   * header, and a negative element size stands for references. Only tools read the description.
   */
  public static native int defineType(
      String name,
      String description,
      int size,
      int[] references,
      int elementBytes,
      boolean isImmutable);

  public static native String typeName(long address);

  /**
   * Returns a line with the name of the type for each reachable object whose monitor a dead process
   * holds. It reads the whole heap, and waits for a collection that is running.
   */
  public static native String abandonedTypes();

  /** Objects from different allocators, which any small number names, are on different pages. */
  public static native long allocate(int allocator, int type, int length);

  /** Returns the one array of this type that has these elements. */
  public static native long intern(int type, byte[] bytes);

  /** Allocates a zeroed page that is never collected. */
  public static native long allocatePage();

  /** Binds a name, or unbinds it if the address is zero. Returns false if the heap is full. */
  public static native boolean bind(String name, long address, boolean mayReplace);

  public static native long lookup(String name);

  /**
   * Waits for a complete collection, and returns the number of bytes freed. An urgent one also
   * frees what only soft references keep.
   */
  public static native long collect(boolean isUrgent);

  public static native boolean isCollectionUrgent();

  /** Suspends or resumes another thread, and returns whether that has succeeded. */
  public static native boolean setSuspended(Object thread, boolean isSuspended);

  /** Returns once the collection that is in progress has ended. */
  public static native void awaitCollection();

  /** Waits until the collector starts a phase. Returns -1 after {@link #stopAwaitingPhases}. */
  public static native int awaitPhase();

  public static native void stopAwaitingPhases();

  /** Completes the handshake of a phase. */
  public static native void enterPhase(int phase, long[] roots);

  /** Returns the value by which the current thread owns a mutex. */
  public static native long threadId();

  /** Locks a contended mutex. Returns false if its owner has died. */
  public static native boolean lock(long mutex, long thread);

  public static native void unlock(long mutex);

  /** Sleeps while a word has the expected value. Returns whether the thread was woken. */
  public static native boolean futexWait(long word, int expected, long nanos);

  /** Wakes the thread that sleeps on a word, and returns whether there was one. */
  public static native boolean futexWake(long word);

  /** Sleeps like {@link #futexWait}, but only this JVM can wake the thread. */
  public static native void localFutexWait(long word, int expected);

  public static native void localFutexWake(long word);

  // The following throw IllegalStateException if the daemon refuses, and take no shared arrays.

  /** Subscribes to the messages for an address, under a handle that is not in use. */
  public static native void subscribe(long handle, long address);

  public static native void unsubscribe(long handle);

  /** Returns a byte and the payload, no bytes for a gap, or null if nothing arrives in time. */
  public static native byte[] receive(long handle, long nanos);

  /** Returns the number of subscriptions reached. */
  public static native int send(long address, byte[] payload, boolean isForOne);

  /** Prepares a message. Its subscribers get a gap if this JVM dies before {@link #settle}. */
  public static native void promise(long handle, long address, byte[] payload, boolean isForOne);

  /** Sends or withdraws a promised message. */
  public static native void settle(long handle, boolean isSent);

  /** Returns the IDs of the nodes that hold pages of a range, those with the most first. */
  public static native int[] holders(long address, long bytes);

  public static native int nodeId();

  /**
   * Follows one of the application's native methods, and reports the stores that its hooks have
   * deferred. Returns whether the last system call that failed in this thread did so with EFAULT.
   */
  public static native boolean finishCall();

  /**
   * Makes the JNI functions call the barriers in a class. The numbers say where an instance and an
   * array have their address. Returns false if the probe shows that this JVM is not supported.
   */
  public static native boolean hookJni(
      Class<?> barriers,
      Class<?> sharedObject,
      long addressOffset,
      long hasAddress,
      long dataBits,
      int lengthDistance,
      int[] probe);

  /** Locks the JVM's monitor of an object, and keeps it after returning. */
  public static native void enterMonitor(Object object);

  public static native void exitMonitor(Object object);

  /** Reserves a range of private, zeroed memory, of which only the used pages cost anything. */
  public static native long reserve(long bytes);

  /** Frees whole pages of such a range, which then read as zero. */
  public static native void discard(long address, long bytes);

  /** Returns the kernel's ID of the current thread. */
  public static native int kernelThreadId();

  /** Returns the CPU time of a running thread of this process. */
  public static native long threadCpuNanos(int kernelId);

  /** Returns how often such a thread has slept, except to wait for a page. */
  public static native long threadSleeps(int kernelId);

  /** Returns false if such a thread is runnable or waits for a page. */
  public static native boolean isBlockedInSystemCall(int kernelId);

  /** Returns the distinct values among the first ones of an array, in ascending order. */
  public static native long[] sortDistinct(long[] values, int count);

  /** Returns the referent of a reference object, even if that is a phantom reference. */
  public static native Object referentOf(Object reference);

  /** Has the effect of a full fence in every thread of this process. */
  public static native void fenceAllThreads();
}
