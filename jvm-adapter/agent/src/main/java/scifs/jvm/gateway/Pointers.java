package scifs.jvm.gateway;

import scifs.jvm.job.Settings;
import scifs.jvm.patch.OnEntry;
import scifs.jvm.runtime.heap.Heap;

/**
 * Ends the job if {@code sun.misc.Unsafe} may be following a pointer of rank 0's native code in
 * another JVM. An address does not say where it has come from, and the same number can be valid in
 * both JVMs, so this includes the addresses of that JVM's own mappings and arenas.
 */
public final class Pointers {
  private static final String UNSAFE = "sun/misc/Unsafe.";

  /** This is set before a pointer can exist, so a thread that has got one sees it. */
  private static boolean isWatching;

  private static volatile boolean hasLibrary;

  private Pointers() {}

  /** Rank 0 calls this before it loads a library that the other JVMs lack. */
  static void watch() {
    if (!hasLibrary) {
      Settings.everywhere(() -> isWatching = Gateway.isRemote());
      hasLibrary = true;
    }
  }

  @OnEntry({
    UNSAFE + "getByte(J",
    UNSAFE + "getShort(J",
    UNSAFE + "getChar(J",
    UNSAFE + "getInt(J",
    UNSAFE + "getLong(J",
    UNSAFE + "getFloat(J",
    UNSAFE + "getDouble(J",
    UNSAFE + "getAddress(J",
    UNSAFE + "putByte(J",
    UNSAFE + "putShort(J",
    UNSAFE + "putChar(J",
    UNSAFE + "putInt(J",
    UNSAFE + "putLong(J",
    UNSAFE + "putFloat(J",
    UNSAFE + "putDouble(J",
    UNSAFE + "putAddress(J",
    UNSAFE + "setMemory(J"
  })
  public static void check(Object unsafe, long address) {
    if (isWatching && !Heap.contains(address)) {
      throw refuse(address);
    }
  }

  @OnEntry({
    UNSAFE + "getBoolean(Ljava/lang/Object;",
    UNSAFE + "getByte(Ljava/lang/Object;",
    UNSAFE + "getShort(Ljava/lang/Object;",
    UNSAFE + "getChar(Ljava/lang/Object;",
    UNSAFE + "getInt(Ljava/lang/Object;",
    UNSAFE + "getLong(Ljava/lang/Object;",
    UNSAFE + "getFloat(Ljava/lang/Object;",
    UNSAFE + "getDouble(Ljava/lang/Object;",
    UNSAFE + "putBoolean(Ljava/lang/Object;",
    UNSAFE + "putByte(Ljava/lang/Object;",
    UNSAFE + "putShort(Ljava/lang/Object;",
    UNSAFE + "putChar(Ljava/lang/Object;",
    UNSAFE + "putInt(Ljava/lang/Object;",
    UNSAFE + "putLong(Ljava/lang/Object;",
    UNSAFE + "putFloat(Ljava/lang/Object;",
    UNSAFE + "putDouble(Ljava/lang/Object;",
    UNSAFE + "getBooleanVolatile",
    UNSAFE + "getByteVolatile",
    UNSAFE + "getShortVolatile",
    UNSAFE + "getCharVolatile",
    UNSAFE + "getIntVolatile",
    UNSAFE + "getLongVolatile",
    UNSAFE + "getFloatVolatile",
    UNSAFE + "getDoubleVolatile",
    UNSAFE + "putBooleanVolatile",
    UNSAFE + "putByteVolatile",
    UNSAFE + "putShortVolatile",
    UNSAFE + "putCharVolatile",
    UNSAFE + "putIntVolatile",
    UNSAFE + "putLongVolatile",
    UNSAFE + "putFloatVolatile",
    UNSAFE + "putDoubleVolatile",
    UNSAFE + "compareAndSwapInt",
    UNSAFE + "compareAndSwapLong",
    UNSAFE + "getAndAddInt",
    UNSAFE + "getAndAddLong",
    UNSAFE + "getAndSetInt",
    UNSAFE + "getAndSetLong",
    UNSAFE + "putOrderedInt",
    UNSAFE + "putOrderedLong",
    UNSAFE + "setMemory(Ljava/lang/Object;"
  })
  public static void checkIfAbsolute(Object unsafe, Object base, long offset) {
    if (base == null) {
      check(unsafe, offset);
    }
  }

  @OnEntry(UNSAFE + "copyMemory(J")
  public static void checkCopy(Object unsafe, long source, long target) {
    check(unsafe, source);
    check(unsafe, target);
  }

  @OnEntry(UNSAFE + "copyMemory(Ljava/lang/Object;")
  public static void checkCopyIfAbsolute(
      Object unsafe, Object source, long sourceOffset, Object target, long targetOffset) {
    checkIfAbsolute(unsafe, source, sourceOffset);
    checkIfAbsolute(unsafe, target, targetOffset);
  }

  /** An exception would not do, because a program may catch it and go on without the value. */
  private static Error refuse(long address) {
    return Heap.fail(
        "the thread \""
            + Thread.currentThread().getName()
            + "\" uses the address 0x"
            + Long.toHexString(address)
            + ", but native code runs on rank 0, and its pointers are valid only on rank"
            + " 0; keep the thread there with --place, or pass --native-everywhere");
  }
}
