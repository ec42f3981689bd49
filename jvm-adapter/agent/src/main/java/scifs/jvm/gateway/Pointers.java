package scifs.jvm.gateway;

import java.lang.invoke.MethodHandle;
import java.nio.Buffer;
import scifs.jvm.job.Job;
import scifs.jvm.job.Settings;
import scifs.jvm.patch.OnEntry;
import scifs.jvm.patch.OnReturn;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.object.Jdk;

/**
 * Watches the places where the application treats a number as an address. Outside the shared heap,
 * an address is valid in one JVM only, and does not say in which. The job therefore warns of the
 * first such use in a JVM.
 *
 * <p>Once rank 0 has a native library, the job ends if another JVM follows such an address. The
 * same number can be valid in both JVMs, so this includes that JVM's own mappings and arenas.
 */
public final class Pointers {
  private static final String UNSAFE = "sun/misc/Unsafe.";

  /** This is set before a pointer can exist, so a thread that has got one sees it. */
  private static boolean isWatching;

  private static volatile boolean hasLibrary;

  /** This is not volatile, because loops test it. A stale value costs only a second look. */
  private static boolean hasWarned;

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
    UNSAFE + "freeMemory",
    UNSAFE + "reallocateMemory",
    UNSAFE + "setMemory(J"
  })
  public static void check(Object unsafe, long address) {
    if (Heap.contains(address)) {
      return;
    }
    if (isWatching) {
      throw refuse(address);
    }
    warn("follows a native address");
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

  @OnReturn("jdk/internal/foreign/NativeMemorySegmentImpl.address since 22")
  public static long afterTakingAddress(long address) {
    // Native methods on rank 0 follow addresses unseen, so those of other ranks are reported here.
    if (address != 0 && Gateway.isRemote() && !Heap.contains(address)) {
      warn("takes the address of native memory");
    }
    return address;
  }

  /** This is how libraries find the address of a mapping. */
  @OnReturn(UNSAFE + "getLong(Ljava/lang/Object;")
  public static long afterReadingField(long value, Object unsafe, Object base) {
    boolean isAddress =
        base instanceof Buffer buffer && buffer.isDirect() && value == Buffers.addressOf(buffer);
    return isAddress ? afterTakingAddress(value) : value;
  }

  /** Reading a pointer with such a layout gives it a size, as {@code reinterpret} does. */
  @OnEntry("jdk/internal/foreign/layout/ValueLayouts$OfAddressImpl.withTargetLayout since 22")
  public static void beforeSizingPointers() {
    if (Gateway.isActive() && Setters.calledByApplication() != null) {
      warn("declares pointers that can be followed");
    }
  }

  @OnReturn("jdk/internal/foreign/abi/AbstractLinker.downcallHandle( since 22")
  public static MethodHandle afterLinking(MethodHandle function) {
    for (Class<?> parameter : function.type().parameterArray()) {
      if (parameter == long.class || !parameter.isPrimitive()) {
        warn("links a foreign function that may take an address");
      }
    }
    return function;
  }

  /** Starts each native method of {@code --native-everywhere} that takes a {@code long}. */
  public static void beforePassingNumber() {
    warn("passes a long, which may be an address, to its JVM's copy of a library");
  }

  /** The JDK uses these packages all the time, so their methods cannot be watched. */
  @OnReturn("sun/launcher/LauncherHelper.checkAndLoadMain")
  public static Class<?> afterLoadingMain(Class<?> main) {
    Module module = main.getModule();
    Module application =
        Jdk.contains(module) ? ClassLoader.getSystemClassLoader().getUnnamedModule() : module;
    Module base = Object.class.getModule();
    if (base.isExported("jdk.internal.misc", application)
        || base.isExported("sun.nio.ch", application)
        || base.isOpen("java.nio", application)) {
      warn("can reach native addresses through --add-exports or --add-opens");
    }
    return main;
  }

  private static void warn(String action) {
    if (!hasWarned && Gateway.isActive()) {
      hasWarned = true;
      printWarning(action);
    }
  }

  private static void printWarning(String action) {
    String use = Gateway.applicationMethod().orElse("the program") + " " + action;
    Job.warnOnce(
        use,
        use
            + ". The address of a mapping, an arena or a library's memory is valid in one JVM only,"
            + " and gives wrong results or a crash in another; if threads pass such addresses to"
            + " each other or to native code, keep them on rank 0 with --place");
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
