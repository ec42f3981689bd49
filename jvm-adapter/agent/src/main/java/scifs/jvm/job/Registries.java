package scifs.jvm.job;

import scifs.jvm.patch.FilterStatic;
import scifs.jvm.patch.Intercept;
import scifs.jvm.patch.OnReturn;
import scifs.jvm.runtime.mirror.Promotion;
import scifs.jvm.runtime.object.Jdk;
import scifs.jvm.runtime.symbol.Constants;

/**
 * Gives the job one tree of loggers and one list of JDBC drivers. This class cannot name their
 * types, which are in modules that may be absent.
 */
public final class Registries {
  private static final String DRIVER_MANAGER = "java.sql.DriverManager";

  private Registries() {}

  /**
   * Makes every JVM use the object of rank 0. That is where the log manager must be created,
   * because it registers the shutdown hook that closes the handlers.
   */
  @FilterStatic({
    "java/sql/DriverManager.registeredDrivers",
    "java/util/logging/FileHandler.locks",
    "java/util/logging/LogManager.manager",
    "java/util/logging/LogRecord.globalSequenceNumber",
    "java/util/logging/Logger.global",
    "java/util/logging/Logger.treeLock"
  })
  public static Object useFirstRanks(Object value, String field) {
    if (Job.rank() > 0) {
      return Job.first().call(() -> Constants.resolve(field));
    }
    // Later, other threads of this JVM could be using it.
    if (Job.size() > 1) {
      Promotion.share(value);
    }
    return value;
  }

  public static boolean usesFirstRanks() {
    return Job.rank() > 0;
  }

  /** The constructor of an application's log manager must run only once. */
  @Intercept(
      value = {
        "java/util/logging/LogManager.initLogManager since 24",
        "java/util/logging/LogManager$1.run before 24"
      },
      when = "usesFirstRanks")
  public static Object omitLogManager() {
    return null;
  }

  @OnReturn("java/sql/DriverManager.setLoginTimeout")
  public static void afterSettingLoginTimeout(int seconds) {
    Settings.everywhere(() -> Jdk.setInt(drivers(), drivers(), "loginTimeout", seconds));
  }

  @OnReturn({"java/sql/DriverManager.setLogWriter", "java/sql/DriverManager.setLogStream"})
  public static void afterSettingDriverLog() {
    Object writer = Jdk.get(drivers(), drivers(), "logWriter");
    Object stream = Jdk.get(drivers(), drivers(), "logStream");
    Settings.everywhere(() -> {
      Jdk.set(drivers(), drivers(), "logWriter", writer);
      Jdk.set(drivers(), drivers(), "logStream", stream);
    });
  }

  private static Class<?> drivers() {
    try {
      return Class.forName(DRIVER_MANAGER, true, ClassLoader.getPlatformClassLoader());
    } catch (ClassNotFoundException e) {
      throw new NoClassDefFoundError(DRIVER_MANAGER + " is missing in rank " + Job.rank());
    }
  }
}
