package scifs.jvm.job;

import java.io.InputStream;
import java.io.PrintStream;
import java.util.Locale;
import java.util.Properties;
import java.util.TimeZone;
import scifs.jvm.patch.FilterStatic;
import scifs.jvm.patch.Redirect;
import scifs.jvm.runtime.mirror.Promotion;

/** The JDK's static fields belong to each JVM. This makes those that programs rely on job-wide. */
public final class Settings {
  private Settings() {}

  public static void everywhere(Runnable change) {
    for (Node node : Job.current().nodes) {
      // Rank 0 serves from the start.
      if (node == Job.first() || node.isHere() || !node.postpone(change)) {
        node.call(() -> {
          change.run();
          return null;
        });
      }
    }
  }

  /** Changes a setting in every JVM. All of them apply concurrent changes in the same order. */
  public static void change(Runnable change) {
    synchronized (Job.current().settingsLock) {
      everywhere(change);
    }
  }

  /** Like {@link #change}, and returns the result in this JVM. */
  static <T> T inOrder(Node.Task<T> change) {
    synchronized (Job.current().settingsLock) {
      return Job.callEverywhere(change).get(Job.rank());
    }
  }

  /** The new properties become a shared object, unless they are the original ones. */
  @Redirect(value = "java/lang/System.setProperties", applicationOnly = true)
  public static void setProperties(Properties properties) {
    Properties chosen =
        properties != null ? properties : Job.first().call(Settings::resetProperties);
    change(() -> System.setProperties(chosen));
  }

  private static Properties resetProperties() {
    System.setProperties(null);
    return System.getProperties();
  }

  @Redirect(value = "java/lang/System.setIn", applicationOnly = true)
  public static void setIn(InputStream in) {
    change(() -> System.setIn(in));
  }

  @Redirect(value = "java/lang/System.setOut", applicationOnly = true)
  public static void setOut(PrintStream out) {
    change(() -> System.setOut(out));
  }

  @Redirect(value = "java/lang/System.setErr", applicationOnly = true)
  public static void setErr(PrintStream err) {
    change(() -> System.setErr(err));
  }

  @Redirect(value = "java/lang/Thread.setDefaultUncaughtExceptionHandler", applicationOnly = true)
  public static void setDefaultHandler(Thread.UncaughtExceptionHandler handler) {
    change(() -> Thread.setDefaultUncaughtExceptionHandler(handler));
  }

  @Redirect(value = "java/util/Locale.setDefault", applicationOnly = true)
  public static void setLocale(Locale locale) {
    change(() -> Locale.setDefault(locale));
  }

  @Redirect(value = "java/util/Locale.setDefault", applicationOnly = true)
  public static void setLocale(Locale.Category category, Locale locale) {
    change(() -> Locale.setDefault(category, locale));
  }

  @Redirect(value = "java/util/TimeZone.setDefault", applicationOnly = true)
  public static void setTimeZone(TimeZone zone) {
    change(() -> TimeZone.setDefault(zone));
  }

  /** Gives the job one common pool, and one sequence for the names of pools and timers. */
  @FilterStatic({
    "java/util/concurrent/ForkJoinPool.common",
    "java/util/concurrent/CompletableFuture$Delayer.delayer before 25",
    "java/util/concurrent/Executors$DefaultThreadFactory.poolNumber",
    "java/util/Timer.nextSerialNumber"
  })
  public static Object shareSingleton(Object value, String field) {
    if (!Job.isActive()) {
      return value;
    }
    Object singleton = Job.current().singleton(field, value);
    // The JDK may store it in a constant next, and a local object would then become a symbol.
    Promotion.share(singleton);
    return singleton;
  }
}
