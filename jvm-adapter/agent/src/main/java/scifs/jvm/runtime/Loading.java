package scifs.jvm.runtime;

import java.io.IOException;
import java.io.InputStream;
import java.nio.ByteBuffer;
import java.security.ProtectionDomain;
import java.util.Arrays;
import java.util.HashMap;
import java.util.Map;
import java.util.Set;
import java.util.WeakHashMap;
import scifs.jvm.patch.Bridge;
import scifs.jvm.patch.Redirect;
import scifs.jvm.rewrite.ClassRewriter;
import scifs.jvm.rewrite.Hierarchy;
import scifs.jvm.rewrite.Patches;

/** Rewrites every class outside the image as it is defined. */
public final class Loading {
  /** The flag of a hidden class in {@code ClassLoader.defineClass0}. */
  private static final int HIDDEN = 2;

  private static final Patches PATCHES = new Patches(patchTable());
  private static final Set<String> GUARDED_IN_IMAGE = Set.of(guardedNames().split(" "));
  private static final Hierarchy BOOT = new LoaderHierarchy(null);
  private static final Map<ClassLoader, Hierarchy> HIERARCHIES = new WeakHashMap<>();

  /** The JDK's modules by package, in internal form. Null while the JVM starts. */
  private static volatile Map<String, Module> jdkPackages;

  private Loading() {}

  // The image builder implements these two.

  private static native String patchTable();

  private static native String guardedNames();

  public static void initialize() {
    Map<String, Module> packages = new HashMap<>();
    for (Module module : ModuleLayer.boot().modules()) {
      if (isJdk(module)) {
        for (String name : module.getPackages()) {
          packages.put(name.replace('.', '/'), module);
        }
      }
    }
    jdkPackages = packages;
  }

  private static boolean isJdk(Module module) {
    return module.getLayer() == ModuleLayer.boot()
        && (module.getName().startsWith("java.") || module.getName().startsWith("jdk."));
  }

  static boolean isInJdkModule(Class<?> type) {
    return isJdk(type.getModule());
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
    Hierarchy hierarchy = BOOT;
    if (loader != null) {
      synchronized (HIERARCHIES) {
        hierarchy = HIERARCHIES.get(loader);
        if (hierarchy == null) {
          HIERARCHIES.put(loader, hierarchy = new LoaderHierarchy(loader));
        }
      }
    }
    return ClassRewriter.rewrite(bytes, isHidden, hierarchy, PATCHES);
  }

  /** Returns the bytes to define, or throws a {@link LinkageError}. */
  private static byte[] prepare(ClassLoader loader, String name, byte[] bytes, boolean isHidden) {
    // The agent gets the boot loader's classes. JDK 17 generates reflective accessors that rely on
    // their superclass to bypass access checks, and get only local arguments.
    if (!isHidden
        && (loader == null
            || jdkPackages == null
            || name != null && name.startsWith("jdk/internal/reflect/"))) {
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
    byte[] original = (byte[]) Elements.localCopy(array, offset, length);
    byte[] bytes = prepare(loader, name, original, false);
    boolean isFromClassPath =
        ClassPool.installed != null
            && loader == ClassLoader.getSystemClassLoader()
            && source != null
            && (source.startsWith("file:") || source.startsWith("jar:"));
    if (isFromClassPath) {
      ClassPool.installed.add(name, Arrays.hashCode(original));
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
    byte[] original = (byte[]) Elements.localCopy(array, offset, length);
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

  private static final class LoaderHierarchy extends Hierarchy {
    /** Refers to null for the boot loader. */
    private final WeakHandle loader;

    LoaderHierarchy(ClassLoader loader) {
      this.loader = new WeakHandle(loader);
    }

    private static Module jdkModuleOf(String name) {
      Map<String, Module> packages = jdkPackages;
      if (packages == null) {
        return Object.class.getModule();
      }
      return packages.get(name.substring(0, Math.max(0, name.lastIndexOf('/'))));
    }

    @Override
    protected boolean isJdk(String name) {
      return jdkModuleOf(name) != null;
    }

    @Override
    protected boolean mayBeGuarded(String owner, String method, String descriptor) {
      boolean isInImage = jdkModuleOf(owner) == Object.class.getModule();
      return isInImage
          ? GUARDED_IN_IMAGE.contains(owner + "." + method)
          : descriptor.indexOf('[') >= 0;
    }

    @Override
    protected boolean isInitialized(String name) {
      return loader.get() == ClassLoader.getSystemClassLoader()
          && ClassPool.installed.isInitialized(name.replace('/', '.'));
    }

    @Override
    protected byte[] read(String name) {
      Module module = jdkModuleOf(name);
      ClassLoader source = (ClassLoader) loader.get();
      if (jdkPackages == null) {
        return null;
      }
      String file = name + ".class";
      try (InputStream in =
          module != null
              ? module.getResourceAsStream(file)
              : source != null
                  ? source.getResourceAsStream(file)
                  : ClassLoader.getSystemResourceAsStream(file)) {
        return in == null ? null : in.readAllBytes();
      } catch (IOException e) {
        throw new LinkageError("cannot read " + file, e);
      }
    }

    @Override
    protected void load(String name) {
      try {
        Class<?> loaded = Class.forName(name.replace('/', '.'), false, (ClassLoader) loader.get());
        Hierarchy defining;
        synchronized (HIERARCHIES) {
          defining = HIERARCHIES.getOrDefault(loaded.getClassLoader(), BOOT);
        }
        adopt(name, defining);
      } catch (ClassNotFoundException e) {
        // The caller reports it.
      }
    }
  }
}
