package scifs.jvm.gateway;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Arrays;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import scifs.jvm.job.Job;
import scifs.jvm.job.Startup;
import scifs.jvm.patch.Bridge;
import scifs.jvm.patch.Forward;
import scifs.jvm.patch.Intercept;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.jdk.NativePackages;
import scifs.jvm.runtime.object.Jdk;

/**
 * Runs the application's native code on rank 0, because it opens files without the JDK. A library
 * that the user has declared safe is loaded in each JVM that calls it instead.
 */
public final class NativeCode {
  /** One call of {@code System.load} or {@code System.loadLibrary}. */
  private static final class Library {
    final Class<?> caller;
    final String name;
    final boolean isPath;

    /** The file's contents if this has a path, which may be a temporary one of rank 0. */
    final byte[] contents;

    Library(Class<?> caller, String name, boolean isPath) {
      this.caller = caller;
      this.name = name;
      this.isPath = isPath;
      try {
        contents = isPath ? Files.readAllBytes(Path.of(name)) : null;
      } catch (IOException e) {
        throw new UnsatisfiedLinkError("Can't load library: " + name);
      }
    }
  }

  private static final ClassValue<Boolean> IS_EVERYWHERE =
      new ClassValue<>() {
        @Override
        protected Boolean computeValue(Class<?> type) {
          return NativePackages.contain(type.getName());
        }
      };

  /** The libraries for all JVMs, and how many of them this JVM has started to load. */
  private static volatile List<Library> libraries;

  private static int started;
  private static volatile int loaded;
  private static volatile boolean hasWarned;

  private NativeCode() {}

  static void initialize() {
    NativePackages.initialize(Startup.take("scifs.nativeEverywhere", ""));
  }

  /** Starts each of the application's native methods. The link is null for a static one. */
  public static Route route(Class<?> declaring, Object link) {
    if (!Gateway.isActive()) {
      return null;
    }
    if (!IS_EVERYWHERE.get(declaring)) {
      warnIfRemote(declaring);
      return Gateway.first();
    }
    // An object's native state is in the JVM that created it.
    Route route = link == null ? null : Links.route(link);
    if (route == null && loaded != libraries().size()) {
      loadMissing();
    }
    return route;
  }

  /**
   * Starts the static initializer of a class whose native methods run on rank 0. If another JVM ran
   * it, a native call from there would wait on rank 0 for the initializer to end.
   */
  public static void initializeOnFirstRank(Class<?> type) {
    Class<?> parent = type.getSuperclass();
    // Rank 0 cannot start before the superclass is done, whose initializer has led here.
    if (Gateway.isRemote() && !Heap.U.shouldBeInitialized(parent)) {
      ClassLoader loader = Thread.currentThread().getContextClassLoader();
      Callers.call(Job.first(), () -> Calls.runAsProxy(() -> initializeForCaller(type), loader));
    }
  }

  private static Void initializeForCaller(Class<?> type) {
    Heap.U.ensureClassInitialized(type);
    return null;
  }

  private static void warnIfRemote(Class<?> declaring) {
    if (Gateway.isRemote() && !hasWarned) {
      hasWarned = true;
      Gateway.warn(
          "the native methods of "
              + declaring.getName()
              + " run on rank 0, which is slow; if its library opens no files and has no global"
              + " state, pass --native-everywhere with its package");
    }
  }

  private static boolean isOfApplication(Class<?> caller) {
    return Gateway.isActive() && caller != null && !Jdk.contains(caller.getModule());
  }

  @Forward({"java/lang/Runtime.load0", "java/lang/Runtime.loadLibrary0"})
  public static Route routeLoading(Runtime runtime, Class<?> caller) {
    if (!isOfApplication(caller) || IS_EVERYWHERE.get(caller)) {
      return null;
    }
    if (!Gateway.isRemote()) {
      Pointers.watch();
    }
    return Gateway.first();
  }

  public static boolean isForAll(Runtime runtime, Class<?> caller) {
    return isOfApplication(caller) && IS_EVERYWHERE.get(caller) && !Directories.isBypassed();
  }

  @Intercept(value = "java/lang/Runtime.load0", when = "isForAll")
  public static void addFile(Runtime runtime, Class<?> caller, String path) {
    add(new Library(caller, path, true));
  }

  @Intercept(value = "java/lang/Runtime.loadLibrary0", when = "isForAll")
  public static void addByName(Runtime runtime, Class<?> caller, String name) {
    add(new Library(caller, name, false));
  }

  @SuppressWarnings("unchecked")
  private static List<Library> libraries() {
    if (libraries == null) {
      libraries = (List<Library>) Job.shared("libraries", new CopyOnWriteArrayList<>());
    }
    return libraries;
  }

  private static synchronized void add(Library library) {
    loadMissing();
    for (Library known : libraries()) {
      boolean isSame =
          library.isPath
              ? Arrays.equals(known.contents, library.contents)
              : known.name.equals(library.name);
      if (isSame && known.caller.getClassLoader() == library.caller.getClassLoader()) {
        return;
      }
    }
    // Programs try several names, so only one that has worked is passed on.
    load(library);
    synchronized (libraries()) {
      loadMissing();
      libraries().add(library);
      started++;
      loaded = started;
    }
  }

  private static synchronized void loadMissing() {
    // Loading a library may call a native method, and so this method.
    while (started < libraries().size()) {
      started++;
      load(libraries().get(started - 1));
    }
    loaded = started;
  }

  private static void load(Library library) {
    Directories.bypass(() -> {
      if (library.isPath) {
        loadCopy(library);
      } else {
        loadByName(Runtime.getRuntime(), library.caller, library.name);
      }
    });
  }

  private static void loadCopy(Library library) {
    try {
      Path copy = Files.createTempFile(Path.of(Directories.localTemporary()), "scifs", ".so");
      try {
        Files.write(copy, library.contents);
        loadFile(Runtime.getRuntime(), library.caller, copy.toString());
      } finally {
        Files.delete(copy);
      }
    } catch (IOException e) {
      throw new UnsatisfiedLinkError(
          "cannot copy " + library.name + " to " + Heap.jvmName() + ": " + e);
    }
  }

  @Bridge("java/lang/Runtime.load0")
  private static native void loadFile(Runtime runtime, Class<?> caller, String path);

  @Bridge("java/lang/Runtime.loadLibrary0")
  private static native void loadByName(Runtime runtime, Class<?> caller, String name);
}
