package bench;

import bench.Launcher.FailedRun;
import bench.Report.Failure;
import bench.Report.Row;
import bench.applications.Invocation;
import bench.applications.Library;
import bench.applications.LibraryPrograms;
import bench.applications.Output;
import bench.applications.WorkDirectory;
import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.EnumMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Objects;
import java.util.OptionalLong;

/** Compares libraries in their steady state with plain Java on one CPU. */
final class SteadyBenchmark {
  private static final List<Mode> ADAPTED_MODES = List.of(Mode.ONE_JVM, Mode.TWO_NODES);

  private enum Mode {
    PLAIN("plain"),
    ONE_JVM("one JVM"),
    TWO_NODES("two nodes");

    private final String label;

    Mode(String label) {
      this.label = label;
    }
  }

  private final Options options;
  private final Report report;
  private final Launcher launcher;
  private final WorkDirectory work;

  SteadyBenchmark(Options options, Report report) {
    this.options = options;
    this.report = report;
    this.launcher = new Launcher(options, User.CALLER);
    this.work = new WorkDirectory(options.work());
  }

  void run() throws IOException, InterruptedException {
    launcher.reportRoundTrip(report);
    List<Map<Mode, Row>> results = new ArrayList<>();
    for (Library library : options.libraries()) {
      results.add(measure(library));
    }
    for (Mode mode : ADAPTED_MODES) {
      List<Row> rows = results.stream().map(it -> it.get(mode)).filter(Objects::nonNull).toList();
      // A summary without the libraries that failed or timed out would look better than it is.
      if (rows.size() == results.size() && rows.size() > 1) {
        String name = rows.size() + " libraries, steady, " + mode.label;
        report.addMean(name, rows);
        report.addWorst(name, rows);
      }
    }
  }

  /** Reports on a library, and returns the rows of the modes in which all runs succeeded. */
  private Map<Mode, Row> measure(Library library) throws InterruptedException {
    String title = library.label() + ", steady";
    try {
      Invocation invocation = new LibraryPrograms(work).prepare(library, options.seconds());
      Map<Mode, Row> rows =
          new Series(title, invocation, work.runs(library.label() + "-steady")).run();
      rows.values().forEach(report::add);
      if (rows.containsKey(Mode.TWO_NODES)) {
        double speedUp = 1 / rows.get(Mode.TWO_NODES).ratio();
        report.addNote("%s: the speed-up of two nodes over one CPU is %.2f", title, speedUp);
      }
      return rows;
    } catch (IOException error) {
      System.err.println("  " + title + ": " + error);
      report.addFailure(new Failure(title, error.toString()));
      return Map.of();
    }
  }

  /** All runs of one library. */
  private final class Series {
    private final String title;
    private final Invocation invocation;
    private final Path directory;

    /** The results so far. A mode is removed when a run fails, and is not tried again. */
    private final Map<Mode, List<Double>> millis = new EnumMap<>(Mode.class);

    /** The checksum of the first run, which is without SciFS. It is empty until then. */
    private OptionalLong expected = OptionalLong.empty();

    Series(String title, Invocation invocation, Path directory) {
      this.title = title;
      this.invocation = invocation;
      this.directory = directory;
      for (Mode mode : Mode.values()) {
        millis.put(mode, new ArrayList<>());
      }
    }

    Map<Mode, Row> run() throws IOException, InterruptedException {
      // The modes alternate, so that a change in the load of the machine affects them all.
      for (int round = 1; round <= options.rounds(); round++) {
        for (Mode mode : List.copyOf(millis.keySet())) {
          attempt(mode, round);
          if (!millis.containsKey(Mode.PLAIN)) {
            return Map.of();
          }
        }
      }
      double plain = Timing.median(millis.get(Mode.PLAIN));
      Map<Mode, Row> rows = new EnumMap<>(Mode.class);
      for (Mode mode : ADAPTED_MODES) {
        if (millis.containsKey(mode)) {
          rows.put(mode, new Row(name(mode), "ms", plain, Timing.median(millis.get(mode))));
        }
      }
      return rows;
    }

    private String name(Mode mode) {
      return title + ": " + mode.label;
    }

    private void attempt(Mode mode, int round) throws IOException, InterruptedException {
      System.err.printf("  %s, round %d of %d ... ", name(mode), round, options.rounds());
      Path run =
          Files.createDirectory(
              directory.resolve(mode.name().toLowerCase(Locale.ROOT) + "-" + round));
      try {
        launcher.time(command(mode), invocation.exitCode(), run);
        double steady = checkedResult(run).nanos() / 1e6;
        millis.get(mode).add(steady);
        System.err.printf(Locale.ROOT, "%.0f ms%n", steady);
      } catch (FailedRun failure) {
        millis.remove(mode);
        System.err.println("FAILED: " + failure.getMessage());
        report.addFailure(new Failure(name(mode), failure.getMessage() + "; see " + run));
      }
    }

    private List<String> command(Mode mode) {
      return switch (mode) {
        case PLAIN -> Launcher.onCpus("0", invocation.plainCommand());
        case ONE_JVM -> Launcher.onCpus("0", launcher.onLocalNodes(1, invocation));
        case TWO_NODES -> launcher.onTwoHosts(invocation);
      };
    }

    private Result checkedResult(Path run) throws IOException, FailedRun {
      // A library or the JVM may print other lines.
      Result result =
          Files.readAllLines(run.resolve(Output.STDOUT), StandardCharsets.ISO_8859_1).stream()
              .filter(line -> line.startsWith(SteadyRounds.STEADY + "\t"))
              .map(Result::parse)
              .findFirst()
              .orElseThrow(() -> new FailedRun("the expected output is missing"));
      if (expected.isEmpty()) {
        expected = OptionalLong.of(result.checksum());
      } else if (result.checksum() != expected.getAsLong()) {
        throw new FailedRun("the checksum differs from that of the first run without SciFS");
      }
      return result;
    }
  }
}
