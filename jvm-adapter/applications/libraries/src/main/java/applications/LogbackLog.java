package applications;

import java.nio.file.Path;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import org.slf4j.MDC;

/** Workers log to one file through Logback. */
public final class LogbackLog {
  private LogbackLog() {}

  public static void main(String[] args) throws Exception {
    System.setProperty("logback.configurationFile", "logback-file.xml");
    Logger log = LoggerFactory.getLogger("orders");
    log.info("starting");
    Work.inPool(worker -> {
      MDC.put("worker", "worker-" + worker);
      for (int i = 0; i < 250; i++) {
        log.info("shipped order {}", i);
        log.debug("this is below the level");
      }
      return null;
    });
    Work.summarize(Path.of("logback.log"));
  }
}
