package scifs.jvm.runtime.jdk;

import java.nio.ByteBuffer;
import java.security.ProtectionDomain;
import java.util.Arrays;
import scifs.jvm.patch.Bridge;
import scifs.jvm.patch.Redirect;
import scifs.jvm.rewrite.ClassRewriter;
import scifs.jvm.rewrite.Patches;
import scifs.jvm.runtime.barrier.ArrayCopies;
import scifs.jvm.runtime.heap.ServiceThread;
import scifs.jvm.runtime.type.ClassPool;

/** Rewrites every class outside the image as it is defined. */
public final class Loading {
  /** The flag of a hidden class in {@code ClassLoader.defineClass0}. */
  private static final int HIDDEN = 2;

  private static final Patches PATCHES = new Patches(patchTable());

  private Loading() {}

  /** The image builder implements this. */
  private static native String patchTable();

  /** Starts to rewrite classes of all kinds. Until now, only hidden ones have needed it. */
  public static void initialize() {
    LoaderHierarchy.indexJdkPackages();
  }

  /** Rewrites a class of the boot loader from outside the image. */
  public static byte[] rewriteBootClass(String name, byte[] bytes) {
    try {
      return rewrite(null, bytes, false);
    } catch (Throwable e) {
      // The JVM would ignore the exception and load the class as it is.
      throw ServiceThread.fail("cannot rewrite " + name, e);
    }
  }

  private static byte[] rewrite(ClassLoader loader, byte[] bytes, boolean isHidden) {
    return ClassRewriter.rewrite(bytes, isHidden, LoaderHierarchy.of(loader), PATCHES);
  }

  private static boolean isExempt(ClassLoader loader, String name) {
    // The agent gets the boot loader's classes.
    if (loader == null || LoaderHierarchy.isJvmStarting()) {
      return true;
    }
    // JDK 17 generates reflective accessors that rely on their superclass to bypass access checks,
    // and get only local arguments.
    return name != null && name.startsWith("jdk/internal/reflect/");
  }

  /** Returns the bytes to define, or throws a {@link LinkageError}. */
  private static byte[] prepare(ClassLoader loader, String name, byte[] bytes, boolean isHidden) {
    if (!isHidden && isExempt(loader, name)) {
      return bytes;
    }
    try {
      return rewrite(loader, bytes, isHidden);
    } catch (RuntimeException e) {
      LinkageError error = new ClassFormatError("SciFS cannot rewrite " + name + ": " + e);
      error.initCause(e);
      throw error;
    }
  }

  @Redirect("java/lang/ClassLoader.defineClass1")
  public static Class<?> defineClass(
      ClassLoader loader,
      String name,
      byte[] array,
      int offset,
      int length,
      ProtectionDomain domain,
      String source) {
    byte[] original = (byte[]) ArrayCopies.localCopy(array, offset, length);
    byte[] bytes = prepare(loader, name, original, false);
    ClassPool pool = ClassPool.installed();
    boolean isFromClassPath =
        pool != null
            && loader == ClassLoader.getSystemClassLoader()
            && source != null
            && (source.startsWith("file:") || source.startsWith("jar:"));
    if (isFromClassPath) {
      pool.add(name, Arrays.hashCode(original));
    }
    return defineClass1(loader, name, bytes, 0, bytes.length, domain, source);
  }

  @Redirect("java/lang/ClassLoader.defineClass2")
  public static Class<?> defineFromBuffer(
      ClassLoader loader,
      String name,
      ByteBuffer buffer,
      int offset,
      int length,
      ProtectionDomain domain,
      String source) {
    byte[] bytes = new byte[length];
    buffer.get(offset, bytes);
    return defineClass(loader, name, bytes, 0, length, domain, source);
  }

  @Redirect("java/lang/ClassLoader.defineClass0")
  public static Class<?> defineThroughLookup(
      ClassLoader loader,
      Class<?> lookup,
      String name,
      byte[] array,
      int offset,
      int length,
      ProtectionDomain domain,
      boolean initialize,
      int flags,
      Object data) {
    byte[] original = (byte[]) ArrayCopies.localCopy(array, offset, length);
    byte[] bytes = prepare(loader, name, original, (flags & HIDDEN) != 0);
    return defineClass0(
        loader, lookup, name, bytes, 0, bytes.length, domain, initialize, flags, data);
  }

  @Bridge("java/lang/ClassLoader.defineClass1")
  private static native Class<?> defineClass1(
      ClassLoader loader,
      String name,
      byte[] bytes,
      int offset,
      int length,
      ProtectionDomain domain,
      String source);

  @Bridge("java/lang/ClassLoader.defineClass0")
  private static native Class<?> defineClass0(
      ClassLoader loader,
      Class<?> lookup,
      String name,
      byte[] bytes,
      int offset,
      int length,
      ProtectionDomain domain,
      boolean initialize,
      int flags,
      Object data);
}
