package scifs.jvm.runtime.jdk;

import org.objectweb.asm.ClassReader;
import scifs.jvm.rewrite.ClassRewriter;
import scifs.jvm.rewrite.Names;
import scifs.jvm.rewrite.Patches;
import scifs.jvm.runtime.heap.ServiceThread;
import scifs.jvm.runtime.type.ClassPool;

/** Rewrites every class outside the image as it is defined. */
public final class Loading {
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
      return ClassRewriter.rewrite(bytes, false, LoaderHierarchy.of(null), PATCHES);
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

  /** Returns the bytes to define, or throws a {@link LinkageError}. */
  public static byte[] rewrite(ClassLoader loader, String name, byte[] bytes, boolean isHidden) {
    if (!isHidden && isExempt(loader, name)) {
      return bytes;
    }
    try {
      return ClassRewriter.rewrite(bytes, isHidden, LoaderHierarchy.of(loader), PATCHES);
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
