package scifs.jvm.runtime.jdk;

import java.io.IOException;
import java.io.InputStream;
import java.util.HashMap;
import java.util.Map;
import java.util.Set;
import java.util.WeakHashMap;
import scifs.jvm.rewrite.Hierarchy;
import scifs.jvm.runtime.object.Jdk;
import scifs.jvm.runtime.object.WeakHandle;
import scifs.jvm.runtime.type.ClassPool;

/** Lets the rewriter read the classes that one class loader would find. */
final class LoaderHierarchy extends Hierarchy {
  private static final Set<String> GUARDED_IN_IMAGE = Set.of(guardedNames().split(" "));
  private static final LoaderHierarchy BOOT = new LoaderHierarchy(null);

  /** Reads the JDK's classes for all other loaders, of which a compiler may create thousands. */
  private static final Hierarchy JDK = new LoaderHierarchy(null);

  private static final Map<ClassLoader, LoaderHierarchy> BY_LOADER = new WeakHashMap<>();

  /** The JDK's modules by package, in internal form. Null while the JVM starts. */
  private static volatile Map<String, Module> jdkPackages;

  /** Refers to null for the boot loader. A strong reference would keep the entry in the map. */
  private final WeakHandle loader;

  private LoaderHierarchy(ClassLoader loader) {
    this.loader = new WeakHandle(loader);
  }

  /** The image builder implements this. */
  private static native String guardedNames();

  static LoaderHierarchy of(ClassLoader loader) {
    if (loader == null) {
      return BOOT;
    }
    synchronized (BY_LOADER) {
      LoaderHierarchy hierarchy = BY_LOADER.get(loader);
      if (hierarchy == null) {
        hierarchy = new LoaderHierarchy(loader);
        BY_LOADER.put(loader, hierarchy);
      }
      return hierarchy;
    }
  }

  static void indexJdkPackages() {
    Map<String, Module> packages = new HashMap<>();
    for (Module module : ModuleLayer.boot().modules()) {
      if (Jdk.contains(module)) {
        for (String name : module.getPackages()) {
          packages.put(name.replace('.', '/'), module);
        }
      }
    }
    jdkPackages = packages;
  }

  static boolean isJvmStarting() {
    return jdkPackages == null;
  }

  /** Returns null for a class of the application. */
  private static Module jdkModuleOf(String name) {
    Map<String, Module> packages = jdkPackages;
    if (packages == null) {
      return Object.class.getModule();
    }
    int packageEnd = Math.max(0, name.lastIndexOf('/'));
    return packages.get(name.substring(0, packageEnd));
  }

  @Override
  protected boolean isJdk(String name) {
    // At first, not even java.base has a module.
    return isJvmStarting() || jdkModuleOf(name) != null;
  }

  @Override
  protected Hierarchy delegateFor(String name) {
    return !loader.refersTo(null) && !isJvmStarting() && isJdk(name) ? JDK : this;
  }

  @Override
  protected boolean mayGenerateClasses() {
    return loader.get() instanceof ClassLoader source
        && !isJvmStarting()
        && !ClassPool.isBuiltIn(source);
  }

  /** The JVM itself defines the classes of the boot loader. */
  @Override
  protected boolean definesCompanions() {
    return !loader.refersTo(null);
  }

  @Override
  protected boolean mayBeGuarded(String owner, String method, String descriptor) {
    boolean isInImage = jdkModuleOf(owner) == Object.class.getModule();
    if (isInImage) {
      return GUARDED_IN_IMAGE.contains(owner + "." + method);
    }
    return isJdk(owner) && descriptor.indexOf('[') >= 0;
  }

  @Override
  protected boolean runsNativeCodeEverywhere(String name) {
    return NativePackages.contain(name.replace('/', '.'));
  }

  @Override
  protected boolean isInitialized(String name) {
    ClassLoader source = (ClassLoader) loader.get();
    if (source == null || ClassPool.installed() == null) {
      return false;
    }
    ClassPool.Entry entry = ClassPool.installed().entryOf(source, name.replace('/', '.'));
    return entry != null && entry.isInitialized();
  }

  @Override
  protected byte[] read(String name) {
    if (isJvmStarting()) {
      return null;
    }
    // A generated class is no resource, and another JVM may have defined and rewritten it.
    if (loader.get() instanceof ClassLoader source && ClassPool.installed() != null) {
      byte[] defined = ClassPool.installed().classFile(source, name.replace('/', '.'));
      if (defined != null) {
        return defined;
      }
    }
    String file = name + ".class";
    try (InputStream in = open(jdkModuleOf(name), file)) {
      return in == null ? null : in.readAllBytes();
    } catch (IOException e) {
      throw new LinkageError("cannot read " + file, e);
    }
  }

  private InputStream open(Module jdkModule, String file) throws IOException {
    if (jdkModule != null) {
      return jdkModule.getResourceAsStream(file);
    }
    ClassLoader source = (ClassLoader) loader.get();
    if (source != null) {
      return source.getResourceAsStream(file);
    }
    return ClassLoader.getSystemResourceAsStream(file);
  }

  @Override
  protected void load(String name) {
    try {
      Class<?> loaded = Class.forName(name.replace('/', '.'), false, (ClassLoader) loader.get());
      adopt(name, of(loaded.getClassLoader()));
    } catch (ClassNotFoundException e) {
      // The caller reports it.
    }
  }
}
