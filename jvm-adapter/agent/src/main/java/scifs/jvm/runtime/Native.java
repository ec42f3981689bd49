package scifs.jvm.runtime;

/**
 * The functions of {@code libscifs_jvm.so}. Those that allocate return zero if the heap is full.
 */
final class Native {
  private Native() {}

  /**
   * Maps the heap and attaches to its collector. Returns the lowest address of an object. Unless
   * its writers are trusted, a heap that another user owns or may write ends the JVM.
   */
  static native long open(String path, boolean trustsWriters, int reportDescriptor);

  /** Returns the size of the range of addresses that objects can have. */
  static native long capacity();

  /** Returns the address from which the heap's pages are lazy, or else its end. */
  static native long lazyStart();

  /** Makes the page of an address strictly coherent on this node. */
  static native void makeStrict(long address);

  /** Waits until this node has a copy of a range, or has failed to get one. */
  static native void prefetch(long address, long bytes);

  /** Reports a reason to the launcher and kills this process. */
  static native void abort(String reason);

  /**
   * Returns the ID of a type. Sizes and offsets count from the end of the heap's own 16-byte
   * header, and a negative element size stands for references.
   */
  static native int defineType(
      String name, int size, int[] references, int elementBytes, boolean isImmutable);

  static native String typeName(long address);

  static native long allocate(int type, int length);

  /** Returns the one array of this type that has these elements. */
  static native long intern(int type, byte[] bytes);

  /** Allocates a zeroed page that is never collected. */
  static native long allocatePage();

  /** Binds a name, or unbinds it if the address is zero. Returns false if the heap is full. */
  static native boolean bind(String name, long address, boolean mayReplace);

  static native long lookup(String name);

  /** Waits for a complete collection, and returns the number of bytes freed. */
  static native long collect();

  /** Waits until the collector starts a phase. */
  static native int awaitPhase();

  /** Completes the handshake of a phase. */
  static native void enterPhase(int phase, long[] roots);

  /** Returns the value by which the current thread owns a mutex. */
  static native long threadId();

  /** Locks a contended mutex. Returns false if its owner has died. */
  static native boolean lock(long mutex, long thread);

  static native void unlock(long mutex);

  /** Sleeps while a word has the expected value. Returns whether the thread was woken. */
  static native boolean futexWait(long word, int expected, long nanos);

  /** Wakes the thread that sleeps on a word, and returns whether there was one. */
  static native boolean futexWake(long word);
}
