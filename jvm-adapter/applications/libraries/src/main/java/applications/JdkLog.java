package applications;

import java.io.InputStream;
import java.nio.file.Path;
import java.util.logging.Level;
import java.util.logging.LogManager;
import java.util.logging.Logger;

/** Workers log to one file through {@code java.util.logging}, which {@code main} has configured. */
public final class JdkLog {
  private JdkLog() {}

  public static void main(String[] args) throws Exception {
    try (InputStream configuration = JdkLog.class.getResourceAsStream("/logging.properties")) {
      LogManager.getLogManager().readConfiguration(configuration);
    }
    Logger.getLogger("orders").info("starting");
    Work.inPool(worker -> {
      Logger log = Logger.getLogger("orders.worker" + worker);
      for (int i = 0; i < 250; i++) {
        log.log(Level.FINE, "shipped order {0}", i);
        log.finer("this is below the level");
      }
      return null;
    });
    Work.summarize(Path.of("jdk.log"));
  }
}
