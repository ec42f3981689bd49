package bench;

import bench.Launcher.FailedRun;
import bench.Report.Failure;
import bench.Report.Row;
import bench.SpeedUps.PeerTime;
import bench.SpeedUps.Times;
import bench.applications.Application;
import bench.applications.Invocation;
import bench.applications.Kind;
import bench.applications.Output;
import bench.applications.Peer;
import bench.applications.Preparation;
import bench.applications.Size;
import bench.applications.WorkDirectory;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.EnumMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.OptionalDouble;

/** Times unmodified applications as whole processes, with and without SciFS. */
final class ApplicationBenchmark {
  private enum Mode {
    PLAIN("plain"),
    PLAIN_ON_TWO_CPUS("plain on two CPUs"),
    ONE_NODE("one node"),
    TWO_NODES("two nodes"),
    PEER("peer");

    private final String label;

    Mode(String label) {
      this.label = label;
    }
  }

  private final Options options;
  private final Report report;
  private final User user;
  private final Launcher launcher;
  private final Size size;
  private final WorkDirectory work;
  private final List<Mode> adaptedModes;

  /** Null unless the user has asked for a chart. */
  private final SpeedUps speedUps;

  ApplicationBenchmark(Options options, Report report, Size size)
      throws IOException, InterruptedException {
    this.options = options;
    this.report = report;
    // Only the simulated hosts are sure to let an ordinary user open /dev/fuse.
    this.user = options.speedUp() ? User.ordinary(options, report) : User.CALLER;
    this.launcher = new Launcher(options, user);
    this.size = size;
    this.speedUps =
        options.chart() == null ? null : new SpeedUps(options.chart(), options.link(), size);
    this.work = new WorkDirectory(options.work());
    this.adaptedModes =
        size == Size.SHORT && !options.speedUp()
            ? List.of(Mode.ONE_NODE, Mode.TWO_NODES)
            : List.of(Mode.TWO_NODES);
  }

  void run() throws IOException, InterruptedException {
    if (options.speedUp()) {
      launcher.reportRoundTrip(report);
    }
    List<Map<Mode, Row>> results = new ArrayList<>();
    for (Application application : options.applications()) {
      if (application.kind() == Kind.MEMORY) {
        // Its ratio is the price of missing memory, and does not belong in a mean of speed-ups.
        measure(application);
      } else if (application.supports(size)) {
        results.add(measure(application));
      }
    }
    for (Mode mode : adaptedModes) {
      List<Row> rows = results.stream().map(it -> it.get(mode)).filter(Objects::nonNull).toList();
      // A mean without the applications that failed or timed out would look better than it is.
      if (rows.size() == results.size() && rows.size() > 1) {
        report.addMean(title(rows.size() + " applications") + ", " + mode.label, rows);
      }
    }
  }

  /** Reports on an application, and returns the rows of the modes in which all runs succeeded. */
  private Map<Mode, Row> measure(Application application) throws InterruptedException {
    String title = title(application.label());
    try {
      if (speedUps != null) {
        // If this fails at any step, the times of an earlier run must not pass for its result.
        speedUps.remove(application);
      }
      Path directory = work.runs(application.label() + "-" + lowerCase(size));
      Map<Mode, Row> rows = Map.of();
      Optional<Times> times;
      if (application.kind() == Kind.MEMORY) {
        times = Optional.of(new MemoryBenchmark(options, report, size).run(application, directory));
      } else {
        Invocation invocation = new Preparation(work).prepare(application, size);
        Series series = new Series(title, invocation, application, directory);
        rows = series.run();
        rows.values().forEach(report::add);
        times = series.times();
      }
      if (speedUps != null && times.isPresent()) {
        speedUps.put(application, times.get());
      }
      return rows;
    } catch (IOException error) {
      System.err.println("  " + title + ": " + error);
      report.addFailure(new Failure(title, error.toString()));
      return Map.of();
    }
  }

  private String title(String name) {
    return size == Size.LONG ? name + ", long" : name;
  }

  private static String lowerCase(Enum<?> constant) {
    return constant.name().toLowerCase(Locale.ROOT);
  }

  /** All runs of one application. */
  private final class Series {
    private final String title;
    private final Invocation invocation;
    private final Output output;
    private final Optional<Peer> peer;
    private final Path directory;

    /** The times so far. A mode is removed when a run fails, and is not tried again. */
    private final Map<Mode, List<Double>> seconds = new EnumMap<>(Mode.class);

    /** The checksum of the first run, which is without SciFS. It is empty until then. */
    private Optional<String> expected = Optional.empty();

    Series(String title, Invocation invocation, Application application, Path directory) {
      this.title = title;
      this.invocation = invocation;
      this.output = application.output();
      this.peer = options.speedUp() ? application.peer() : Optional.empty();
      this.directory = directory;
      seconds.put(Mode.PLAIN, new ArrayList<>());
      if (options.speedUp()) {
        seconds.put(Mode.PLAIN_ON_TWO_CPUS, new ArrayList<>());
      }
      if (peer.isPresent()) {
        seconds.put(Mode.PEER, new ArrayList<>());
      }
      for (Mode mode : adaptedModes) {
        seconds.put(mode, new ArrayList<>());
      }
    }

    Map<Mode, Row> run() throws IOException, InterruptedException {
      // The modes alternate, so that a change in the load of the machine affects them all.
      for (int round = 1; round <= options.rounds(); round++) {
        for (Mode mode : List.copyOf(seconds.keySet())) {
          attempt(mode, round);
          if (!seconds.containsKey(Mode.PLAIN)) {
            // Without a baseline, neither the times nor the output can be compared.
            return Map.of();
          }
        }
      }
      double plain = median(Mode.PLAIN);
      if (seconds.containsKey(Mode.PLAIN_ON_TWO_CPUS)) {
        double speedUp = plain / median(Mode.PLAIN_ON_TWO_CPUS);
        report.addNote("%s: its own speed-up on two CPUs is %.2f", title, speedUp);
      }
      if (seconds.containsKey(Mode.PEER)) {
        double time = median(Mode.PEER);
        report.addNote("%s takes %.2f s, a speed-up of %.2f", name(Mode.PEER), time, plain / time);
      }
      Map<Mode, Row> rows = new EnumMap<>(Mode.class);
      for (Mode mode : adaptedModes) {
        if (seconds.containsKey(mode)) {
          rows.put(mode, new Row(name(mode), "s", plain, median(mode)));
        }
      }
      return rows;
    }

    /** Returns nothing unless all ways of measuring a speed-up have succeeded. */
    Optional<Times> times() {
      List<Mode> modes = List.of(Mode.PLAIN, Mode.PLAIN_ON_TWO_CPUS, Mode.TWO_NODES);
      boolean hasPeerFailed = peer.isPresent() && !seconds.containsKey(Mode.PEER);
      if (hasPeerFailed || !seconds.keySet().containsAll(modes)) {
        return Optional.empty();
      }
      return Optional.of(
          new Times(
              median(Mode.PLAIN),
              OptionalDouble.of(median(Mode.PLAIN_ON_TWO_CPUS)),
              median(Mode.TWO_NODES),
              peer.map(it -> new PeerTime(median(Mode.PEER), false))));
    }

    private double median(Mode mode) {
      return Timing.median(seconds.get(mode));
    }

    private String name(Mode mode) {
      return title + ": " + (mode == Mode.PEER ? peer.orElseThrow().title() : mode.label);
    }

    private void attempt(Mode mode, int round) throws IOException, InterruptedException {
      System.err.printf("  %s, round %d of %d ... ", name(mode), round, options.rounds());
      Path run = Files.createDirectory(directory.resolve(lowerCase(mode) + "-" + round));
      try {
        double elapsed = launcher.time(command(mode), invocation.exitCode(), run);
        check(run);
        seconds.get(mode).add(elapsed);
        System.err.printf(Locale.ROOT, "%.1f s%n", elapsed);
        // The output can be large. That of the first round is enough to examine a difference.
        if (round > 1) {
          WorkDirectory.delete(run);
        }
      } catch (FailedRun failure) {
        seconds.remove(mode);
        System.err.println("FAILED: " + failure.getMessage());
        report.addFailure(new Failure(name(mode), failure.getMessage() + "; see " + run));
      }
    }

    private List<String> command(Mode mode) {
      if (!options.speedUp()) {
        int nodes = mode == Mode.ONE_NODE ? 1 : 2;
        return mode == Mode.PLAIN
            ? invocation.plainCommand()
            : launcher.onLocalNodes(nodes, invocation);
      }
      if (mode == Mode.TWO_NODES) {
        return launcher.onTwoHosts(invocation);
      }
      if (mode == Mode.PEER) {
        return launcher.withPeer(peer.orElseThrow(), invocation);
      }
      String cpus = mode == Mode.PLAIN_ON_TWO_CPUS ? "0,1" : "0";
      return user.command(Launcher.onCpus(cpus, invocation.plainCommand()));
    }

    private void check(Path run) throws IOException, FailedRun {
      Optional<String> checksum = output.checksum(run);
      // Some applications exit with 0 after an error, and two empty results would be equal.
      if (checksum.isEmpty()) {
        throw new FailedRun("the expected output is missing");
      }
      if (expected.isEmpty()) {
        expected = checksum;
      } else if (!checksum.equals(expected)) {
        throw new FailedRun("the output differs from that of the first run without SciFS");
      }
    }
  }
}
