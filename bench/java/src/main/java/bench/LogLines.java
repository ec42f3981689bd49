package bench;

import ch.qos.logback.classic.Logger;
import ch.qos.logback.classic.LoggerContext;
import ch.qos.logback.classic.encoder.PatternLayoutEncoder;
import ch.qos.logback.classic.spi.ILoggingEvent;
import ch.qos.logback.core.FileAppender;
import java.io.IOException;
import java.io.PrintWriter;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.stream.Stream;
import org.slf4j.LoggerFactory;

/**
 * Two remote workers write a million lines to a file that {@code main} opens and closes. A {@code
 * PrintWriter} buffers them, whereas Logback flushes each.
 */
public final class LogLines {
  static final List<String> LOGS = List.of("PrintWriter", "Logback");

  private static final int LINES = 1_000_000;
  private static final int WORKERS = 2;
  private static final int ROUNDS = 3;

  private interface Log {
    void write(int order);
  }

  public static void main(String[] args) throws Exception {
    String log = args[0];
    Path file = Path.of(args[1]);
    try (RemoteWorkers workers = new RemoteWorkers(WORKERS)) {
      Timing.Operation round =
          log.equals("Logback")
              ? () -> throughLogback(workers, file)
              : () -> throughPrintWriter(workers, file);
      round.run();
      List<Double> times = new ArrayList<>();
      for (int i = 0; i < ROUNDS; i++) {
        Files.delete(file);
        times.add(Timing.nanos(round));
      }
      new Result(log, Timing.median(times), checksum(file), workers.processes()).print();
    }
  }

  private static void throughPrintWriter(RemoteWorkers workers, Path file) throws Exception {
    try (PrintWriter writer = new PrintWriter(file.toFile())) {
      workers.run(() -> fill(order -> writer.println("INFO orders: shipped order " + order)));
    }
  }

  private static void throughLogback(RemoteWorkers workers, Path file) throws Exception {
    LoggerContext context = (LoggerContext) LoggerFactory.getILoggerFactory();
    context.reset();
    PatternLayoutEncoder encoder = new PatternLayoutEncoder();
    encoder.setContext(context);
    encoder.setPattern("%level %logger: %message%n");
    encoder.start();
    FileAppender<ILoggingEvent> appender = new FileAppender<>();
    appender.setContext(context);
    appender.setFile(file.toString());
    appender.setEncoder(encoder);
    appender.start();
    Logger logger = context.getLogger("orders");
    logger.addAppender(appender);
    workers.run(() -> fill(order -> logger.info("shipped order {}", order)));
    appender.stop();
  }

  private static long fill(Log log) {
    for (int order = 0; order < LINES / WORKERS; order++) {
      log.write(order);
    }
    return LINES / WORKERS;
  }

  /** The order of the lines does not matter. */
  private static long checksum(Path file) throws IOException {
    try (Stream<String> lines = Files.lines(file)) {
      return lines.mapToLong(String::hashCode).sum();
    }
  }
}
