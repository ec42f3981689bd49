package scifs.jvm.job;

import java.io.FileDescriptor;
import java.io.FileInputStream;
import java.io.IOException;
import jdk.internal.access.JavaIOFileDescriptorAccess;
import jdk.internal.access.SharedSecrets;
import scifs.jvm.patch.OnEntry;
import scifs.jvm.patch.OnReturn;
import scifs.jvm.runtime.Heap;
import scifs.jvm.runtime.Loading;
import scifs.jvm.runtime.ServiceThread;
import scifs.jvm.runtime.Symbols;

/** Joins the job that the launcher's system properties describe. */
public final class Startup {
  /** The launcher's mode for {@code -jar}. */
  private static final int JAR_MODE = 2;

  private Startup() {}

  public static void run() {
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
    try {
      exportRuntime();
      if (rank > 0) {
        exitWithLauncher();
      }
      Streams.initialize(rank);
      Threads.initialize(rank);
      Symbols.define("applicationLoader", ClassLoader.getSystemClassLoader(), false);
      Symbols.define(
          "applicationModule", ClassLoader.getSystemClassLoader().getUnnamedModule(), false);
      Symbols.define("platformLoader", ClassLoader.getPlatformClassLoader(), false);
      Job.join(take("scifs.job", "job"), rank, size);
      if (rank == 0) {
        Exit.keepAlive();
      }
    } catch (Throwable e) {
      throw ServiceThread.fail("cannot join the job", e);
    }
  }

  private static String pid() {
    try {
      return new java.io.File("/proc/self").getCanonicalFile().getName();
    } catch (IOException e) {
      return "unknown";
    }
  }

  /** Reads a property and hides it from the application. */
  private static String take(String property, String fallback) {
    String value = System.clearProperty(property);
    if (value == null && fallback == null) {
      throw new IllegalStateException(property + " is not set; start the JVM with scifs java");
    }
    return value != null ? value : fallback;
  }

  /** Rewritten code in any module calls these packages. */
  private static void exportRuntime() {
    for (Class<?> member : new Class<?>[] {Heap.class, Startup.class}) {
      SharedSecrets.getJavaLangAccess()
          .addExports(Object.class.getModule(), member.getPackageName());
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
          try (FileInputStream in = new FileInputStream(control)) {
            in.read();
          } catch (IOException e) {
            // The launcher is gone.
          }
          Exit.leave();
        };
    new ServiceThread("scifs-launcher", watch).start();
  }

  /** Keeps the other ranks from running {@code main}. */
  @OnEntry("sun/launcher/LauncherHelper.checkAndLoadMain")
  public static void beforeLoadingMain(boolean printsToStderr, int mode) {
    if (mode != JAR_MODE) {
      serveUnlessFirst();
    }
  }

  /** A jar's manifest can open modules, so they read that first. */
  @OnReturn("sun/launcher/LauncherHelper.checkAndLoadMain")
  public static Class<?> afterLoadingMain(Class<?> main) {
    serveUnlessFirst();
    return main;
  }

  private static void serveUnlessFirst() {
    if (Job.isActive() && Job.rank() > 0) {
      Job.here().serve();
    }
  }
}
