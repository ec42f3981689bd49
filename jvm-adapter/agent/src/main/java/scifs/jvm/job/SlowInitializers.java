package scifs.jvm.job;

import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;
import scifs.jvm.runtime.heap.ServiceThread;
import scifs.jvm.runtime.monitor.Asleep;

/**
 * Reports the static initializers that last long. Some uses of an unfinished class block here
 * although plain Java allows them, and an initializer that waits for such a use never ends. Nothing
 * tells that from an initializer that is just slow, so the job goes on.
 */
final class SlowInitializers {
  private static final long PATIENCE_SECONDS =
      Math.max(1, Long.getLong("scifs.initializerSeconds", 20));

  /** The names of the classes that this JVM is initializing for the job. */
  private static final Map<ClassRecord, String> RUNNING = new ConcurrentHashMap<>();

  private SlowInitializers() {}

  static void start() {
    new ServiceThread("scifs-slow-initializers", SlowInitializers::watch).start();
  }

  static void begin(ClassRecord record, String name) {
    RUNNING.put(record, name);
  }

  static void end(ClassRecord record) {
    RUNNING.remove(record);
  }

  private static void watch() {
    while (true) {
      List<ClassRecord> earlier = List.copyOf(RUNNING.keySet());
      try {
        Asleep.sleep(TimeUnit.SECONDS.toMillis(PATIENCE_SECONDS));
      } catch (InterruptedException e) {
        // A program may interrupt all threads that it finds.
        continue;
      }
      for (ClassRecord record : earlier) {
        String name = RUNNING.remove(record);
        if (name != null) {
          warn(name);
        }
      }
    }
  }

  private static void warn(String name) {
    Job.warnOnce(
        "initializer of " + name,
        String.format(
            "the static initializer of %s has run on rank %d for over %d s. If it is waiting for a"
                + " thread or for native code that uses its class or a subclass, it may never end;"
                + " move that wait out of the initializer, or keep those threads on rank 0 with"
                + " --place",
            name, Job.rank(), PATIENCE_SECONDS));
  }
}
