package scifs.jvm.runtime.jdk;

import org.objectweb.asm.ClassReader;
import scifs.jvm.rewrite.ClassRewriter;
import scifs.jvm.rewrite.Names;
import scifs.jvm.rewrite.Patches;
import scifs.jvm.runtime.heap.ServiceThread;
import scifs.jvm.runtime.monitor.Progress;
import scifs.jvm.runtime.monitor.ThreadContext;
import scifs.jvm.runtime.type.ClassPool;

/** Rewrites every class outside the image as it is defined. */
public final class Loading {
  static final Patches PATCHES = new Patches(patchTable());

  /** Null until the native library is loaded. */
  private static volatile ClassCache cache;

  private Loading() {}

  /** The image builder implements this. */
  private static native String patchTable();

  /** Starts to rewrite classes of all kinds. Until now, only hidden ones have needed it. */
  public static void initialize() {
    LoaderHierarchy.indexJdkPackages();
  }

  public static void useCacheOf(String image) {
    cache = new ClassCache(image, PATCHES);
  }

  /** Notes that the current thread is loading a class of any kind. */
  public static void countClass() {
    ThreadContext.ownActivity().fetches++;
  }

  /** Rewrites a class of the boot loader from outside the image. */
  public static byte[] rewriteBootClass(String name, byte[] bytes) {
    try {
      return rewriteNamed(null, name, bytes, true);
    } catch (Throwable e) {
      // The JVM would ignore the exception and load the class as it is.
      throw ServiceThread.fail("cannot rewrite " + name, e);
    }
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

  /** Returns whether a class is the application's, and not one that each JVM has for itself. */
  public static boolean isApplication(ClassLoader loader, String name, boolean isHidden) {
    if (isExempt(loader, name)) {
      return false;
    }
    if (name == null) {
      return true;
    }
    String internal = name.replace('.', '/');
    boolean isInJdk = LoaderHierarchy.of(loader).isJdk(internal);
    if (isHidden) {
      return !isInJdk && !Names.isGeneratedByJdk(internal);
    }
    // A custom loader can have its own version of one of the JDK's packages.
    return !isInJdk || !ClassPool.isBuiltIn(loader);
  }

  /**
   * Returns the bytes to define, or throws a {@link LinkageError}. The location is null for a
   * generated class, which would fill the cache with names that never recur.
   */
  public static byte[] rewrite(ClassLoader loader, String name, byte[] bytes, String location) {
    if (isExempt(loader, name)) {
      return bytes;
    }
    try {
      return rewriteNamed(loader, name, bytes, location != null && location.contains(":"));
    } catch (RuntimeException e) {
      throw formatError("SciFS cannot rewrite " + name, e);
    }
  }

  private static byte[] rewriteNamed(
      ClassLoader loader, String name, byte[] bytes, boolean isWorthCaching) {
    Progress progress = ThreadContext.beginStall();
    try {
      if (isWorthCaching && name != null && cache != null) {
        return cache.rewrite(name, bytes, LoaderHierarchy.of(loader));
      }
      return ClassRewriter.rewrite(bytes, false, LoaderHierarchy.of(loader), PATCHES);
    } finally {
      progress.endStall();
    }
  }

  public static byte[] rewriteHidden(ClassLoader loader, String name, byte[] bytes) {
    try {
      return ClassRewriter.rewrite(bytes, true, LoaderHierarchy.of(loader), PATCHES);
    } catch (RuntimeException e) {
      throw formatError("SciFS cannot rewrite " + name, e);
    }
  }

  /** Returns the binary name of the class in a class file. */
  public static String nameOf(byte[] bytes) {
    try {
      return new ClassReader(bytes).getClassName().replace('/', '.');
    } catch (RuntimeException e) {
      throw formatError("the class file is malformed", e);
    }
  }

  private static LinkageError formatError(String message, RuntimeException cause) {
    LinkageError error = new ClassFormatError(message + ": " + cause);
    error.initCause(cause);
    return error;
  }
}
