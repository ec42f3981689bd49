package scifs.jvm.job;

import java.io.FileDescriptor;
import java.io.FileInputStream;
import java.io.IOException;
import jdk.internal.access.JavaIOFileDescriptorAccess;
import jdk.internal.access.SharedSecrets;
import jdk.internal.misc.Unsafe;
import scifs.jvm.patch.OnEntry;
import scifs.jvm.rewrite.Names;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.heap.Pins;
import scifs.jvm.runtime.heap.ServiceThread;
import scifs.jvm.runtime.heap.Twins;
import scifs.jvm.runtime.jdk.Loading;
import scifs.jvm.runtime.jdk.SpecialClasses;
import scifs.jvm.runtime.mirror.MirrorCloner;
import scifs.jvm.runtime.monitor.ThreadContext;
import scifs.jvm.runtime.monitor.ThreadFields;
import scifs.jvm.runtime.object.Marks;
import scifs.jvm.runtime.symbol.Constants;
import scifs.jvm.runtime.symbol.Symbols;

/** Joins the job that the launcher's system properties describe. */
public final class Startup {
  private Startup() {}

  /** The gateway starts before anything is shared, and takes effect once the job is joined. */
  public static void run(Runnable startGateway) {
    int rank = Integer.parseInt(take("scifs.rank", "0"));
    int size = Integer.parseInt(take("scifs.size", "1"));
    String name = "rank " + rank + " (process " + pid() + ")";
    Loading.initialize();
    Heap.open(
        take("scifs.library", null),
        take("scifs.heap", null),
        Boolean.parseBoolean(take("scifs.trustHeapWriters", "false")),
        Integer.parseInt(take("scifs.report", "2")),
        name);
    activateRuntime();
    String image = take("scifs.image", null);
    Loading.useCacheOf(image);
    try {
      exportRuntime();
      if (rank > 0) {
        exitWithLauncher();
      }
      startGateway.run();
      Streams.initialize(rank);
      Threads.initialize(rank);
      CallSites.initialize();
      Symbols.define("applicationLoader", ClassLoader.getSystemClassLoader(), false);
      Symbols.define(
          "applicationModule", ClassLoader.getSystemClassLoader().getUnnamedModule(), false);
      Symbols.define("platformLoader", ClassLoader.getPlatformClassLoader(), false);
      Constants.activateParts();
      Job.join(take("scifs.job", "job"), rank, size, image);
      if (rank == 0) {
        Exit.keepAlive();
      } else {
        Job.current().environment.adopt();
        ModulePath.definePostponed();
      }
      if (rank == 0 && size > 1) {
        SystemProperties.replicate();
      }
      Chatter.start();
      SlowInitializers.start();
    } catch (Throwable e) {
      throw ServiceThread.fail("cannot join the job", e);
    }
  }

  /** Connects the layers of the runtime, and then lets the barriers take effect. */
  private static void activateRuntime() {
    Unsafe.getUnsafe().ensureClassInitialized(Pins.class);
    Unsafe.getUnsafe().ensureClassInitialized(Twins.class);
    ThreadFields.initialize();
    SpecialClasses.install();
    new MirrorCloner().install();
    if (!Marks.initialize()) {
      throw Heap.fail(
          "this JVM's object headers are not supported; use HotSpot with compressed class "
              + "pointers and without -XX:+UseCompactObjectHeaders");
    }
    Constants.activate();
  }

  private static String pid() {
    try {
      return new java.io.File("/proc/self").getCanonicalFile().getName();
    } catch (IOException e) {
      return "unknown";
    }
  }

  /** Reads a property and hides it from the application. */
  public static String take(String property, String fallback) {
    String value = System.clearProperty(property);
    if (value == null && fallback == null) {
      throw new IllegalStateException(property + " is not set; start the JVM with scifs java");
    }
    return value != null ? value : fallback;
  }

  /** The command line cannot export packages to modules that it does not name. */
  private static void exportRuntime() {
    for (String name : Names.exportedPackages()) {
      SharedSecrets.getJavaLangAccess().addExports(Object.class.getModule(), name);
    }
  }

  /** The launcher closes the standard input of the other ranks when the job has ended. */
  private static void exitWithLauncher() {
    JavaIOFileDescriptorAccess access = SharedSecrets.getJavaIOFileDescriptorAccess();
    FileDescriptor control = new FileDescriptor();
    access.set(control, access.get(FileDescriptor.in));
    access.set(FileDescriptor.in, -1);
    Runnable watch =
        () -> {
          ThreadContext.of(Thread.currentThread()).isPassive = true;
          try (FileInputStream in = new FileInputStream(control)) {
            in.read();
          } catch (IOException e) {
            // The launcher is gone.
          }
          ThreadContext.of(Thread.currentThread()).isPassive = false;
          Exit.leave();
        };
    new ServiceThread("scifs-launcher", watch).start();
  }

  /** Keeps the other ranks from running {@code main}. */
  @OnEntry("sun/launcher/LauncherHelper.checkAndLoadMain")
  public static void beforeLoadingMain() {
    if (Job.isActive() && Job.rank() > 0) {
      SystemProperties.replicate();
      Job.here().serve();
    }
  }
}
