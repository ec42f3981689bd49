package bench;

import bench.Report.Row;
import bench.applications.Size;
import bench.libraries.LuceneSearch;
import java.io.File;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.TimeUnit;

/** Runs each workload in child processes, with its baseline, and prints the comparison. */
public final class Main {
  private static final List<String> MODELS = List.of("strict", "lazy");
  private static final int TIMEOUT_SECONDS = 600;
  private static final int STARTUP_ROUNDS = 5;
  private static final int ROUNDS = 12;
  private static final int SCALING_NODES = 8;

  private final String scifs;
  private final Report report = new Report();

  private Main(String scifs) {
    this.scifs = scifs;
  }

  public static void main(String[] args) throws Exception {
    Options options = parseOrExit(args);
    Runtime.getRuntime()
        .addShutdownHook(
            new Thread(() -> ProcessHandle.current().children().forEach(Main::terminate)));
    Main main = new Main(options.scifs());
    for (String name : options.benchmarks()) {
      System.err.println("running " + name);
      switch (name) {
        case "applications" -> new ApplicationBenchmark(options, main.report, Size.SHORT).run();
        case "long" -> new ApplicationBenchmark(options, main.report, Size.LONG).run();
        case "steady" -> new SteadyBenchmark(options, main.report).run();
        case "programs" -> main.inScratchDirectory(main::programs);
        case "scaling" -> main.inScratchDirectory(main::scaling);
        case "barriers" -> main.barriers();
        case "matrix" -> main.matrix();
        case "map" -> main.map();
        case "call" -> main.call();
        case "allocation" -> main.allocation();
        case "reads" -> main.inScratchDirectory(main::reads);
        case "queries" -> main.inScratchDirectory(main::queries);
        case "stream" -> main.inScratchDirectory(main::stream);
        case "log" -> main.inScratchDirectory(main::log);
        default -> main.startup();
      }
    }
    System.out.print(options.json() ? main.report.json() : main.report.table());
    if (main.report.hasFailures()) {
      System.exit(1);
    }
  }

  private static Options parseOrExit(String[] args) {
    try {
      return Options.parse(args);
    } catch (IllegalArgumentException error) {
      System.err.println(error.getMessage());
      System.err.print(Options.usage());
      System.exit(2);
      throw error;
    }
  }

  private void programs(Path directory) throws Exception {
    List<Row> oneJvm = new ArrayList<>();
    LuceneSearch.createIndex(directory);
    List<Row> firstRounds = new ArrayList<>();
    for (String name : Rounds.LIBRARIES) {
      ProgramRows rows = program(name, directory.toString(), directory);
      oneJvm.add(rows.oneJvm());
      firstRounds.add(rows.firstRound());
    }
    program("raytracer", "2", directory);
    report.addMean("one JVM", oneJvm);
    report.addMean("two JVMs, first round", firstRounds);
  }

  private record ProgramRows(Row oneJvm, Row firstRound) {}

  private ProgramRows program(String name, String argument, Path directory) throws Exception {
    System.err.println("  " + name);
    // Two JVMs on two cores need over half a minute to compile Lucene.
    int rounds = name.equals("lucene") ? 4 * ROUNDS : ROUNDS;
    String[] args = {name, "" + rounds, argument};
    Path profile = directory.resolve("profile.json");
    List<String> options = List.of("--cache", "" + directory, "--profile-json", "" + profile);
    Map<String, Result> plain = plain(Rounds.class, args);
    Map<String, Result> one = adapted(1, options, Rounds.class, args);
    Map<String, Result> two = adapted(2, options, Rounds.class, args);
    Row oneJvm = compare(name + ": one JVM", "ms", plain.get("steady"), one.get("steady"));
    compare(name + ": two JVMs", "ms", plain.get("steady"), two.get("steady"));
    if (name.equals("lucene")) {
      compare(name + ": two JVMs / one JVM", "ms", one.get("steady"), two.get("steady"));
    }
    Row first =
        compare(name + ": two JVMs, first round", "ms", plain.get("first"), two.get("first"));
    Costs costs = Costs.sum(Costs.read(profile));
    report.addExcess(
        name,
        new Costs(
            costs.compiler() - plain.get("compiler").nanos() / 1e9,
            costs.program() - plain.get("program").nanos() / 1e9,
            costs.daemon(),
            costs.waiting()));
    return new ProgramRows(oneJvm, first);
  }

  /** The difference between a long run and a short one leaves the steady state. */
  private void scaling(Path directory) throws Exception {
    Path profile = directory.resolve("profile.json");
    List<String> options = List.of("-o", "spin_us=0", "--profile-json", "" + profile);
    double plain = 0;
    double[] nodes = new double[SCALING_NODES];
    for (int rounds : List.of(ROUNDS, 3 * ROUNDS)) {
      String[] args = {"raytracer", "" + rounds, "" + SCALING_NODES};
      plain = plain(Rounds.class, args).get("program").nanos() / 1e9 - plain;
      adapted(SCALING_NODES, options, Rounds.class, args);
      List<Costs> costs = Costs.read(profile);
      for (int rank = 0; rank < SCALING_NODES; rank++) {
        nodes[rank] = costs.get(rank).program() + costs.get(rank).daemon() - nodes[rank];
      }
    }
    double busiest = Arrays.stream(nodes).max().orElseThrow();
    String name = "raytracer: CPU time of the busiest of 8 nodes";
    report.add(new Row(name, "s", plain, busiest));
  }

  private void barriers() throws Exception {
    Map<String, Result> plain = plain(SharedData.class);
    Map<String, Result> shared = adapted(2, RemoteWorkers.PLACEMENT, SharedData.class);
    for (String name : plain.keySet()) {
      compare("on shared data: " + name, "us", plain.get(name), shared.get(name));
    }
  }

  private void matrix() throws Exception {
    Map<String, Result> rmi = plain(MatrixRoundTrip.class, "rmi");
    for (String model : MODELS) {
      Map<String, Result> shared =
          adapted(2, List.of("--consistency", model), MatrixRoundTrip.class, "shared");
      for (String name : rmi.keySet()) {
        String row = "matrix, " + model + " / RMI: " + name;
        compare(row, "us", rmi.get(name), shared.get(name));
      }
    }
  }

  private void map() throws Exception {
    Map<String, Result> hazelcast = plain(HazelcastMap.class);
    Result shared = adapted(2, SharedMap.class).get("map");
    compare("map, 99 % reads / Hazelcast", "ns", hazelcast.get("partitioned"), shared);
    compare("map, 99 % reads / Hazelcast near cache", "ns", hazelcast.get("near-cache"), shared);
  }

  private void call() throws Exception {
    Map<String, Result> sums = adapted(2, RemoteSum.class);
    String row = "sum of a remote 64 MiB: callAt / fetching";
    compare(row, "ms", sums.get("fetch"), sums.get("call"));
  }

  private void allocation() throws Exception {
    compare(
        "allocation of a shared object",
        "ns",
        plain(SharedAllocation.class).get("allocation"),
        adapted(2, RemoteWorkers.PLACEMENT, SharedAllocation.class).get("allocation"));
  }

  private interface FileBenchmark {
    void run(Path directory) throws Exception;
  }

  private void inScratchDirectory(FileBenchmark benchmark) throws Exception {
    Path directory = Files.createTempDirectory("scifs-bench");
    try {
      benchmark.run(directory);
    } finally {
      for (File file : directory.toFile().listFiles()) {
        Files.delete(file.toPath());
      }
      Files.delete(directory);
    }
  }

  private void reads(Path directory) throws Exception {
    Path file = directory.resolve("data");
    SmallReads.create(file);
    compareWithAndWithoutCache(directory, SmallReads.class, file);
  }

  private void queries(Path directory) throws Exception {
    LuceneSearch.createIndex(directory);
    List<Row> rows = compareWithAndWithoutCache(directory, QueryServer.class, directory);
    double uncached = rows.get(0).scifs();
    report.add(new Row("Lucene query, cached / uncached", "us", uncached, rows.get(1).scifs()));
  }

  /** Reports each result without {@code --cache} and then with it, and returns those rows. */
  private List<Row> compareWithAndWithoutCache(Path directory, Class<?> main, Path input)
      throws Exception {
    List<String> caching = new ArrayList<>(RemoteWorkers.PLACEMENT);
    caching.addAll(List.of("--cache", directory.toString()));
    Map<String, Result> plain = plain(main, input.toString());
    Map<String, Result> uncached = adapted(2, RemoteWorkers.PLACEMENT, main, input.toString());
    Map<String, Result> cached = adapted(2, caching, main, input.toString());
    List<Row> rows = new ArrayList<>();
    for (String name : plain.keySet()) {
      rows.add(compare(name, "us", plain.get(name), uncached.get(name)));
      rows.add(compare(name + ", cached", "us", plain.get(name), cached.get(name)));
    }
    return rows;
  }

  private void stream(Path directory) throws Exception {
    Path file = directory.resolve("data");
    FileStream.create(file);
    compare(
        "stream 1 GiB on rank 1 / FileInputStream",
        "ms",
        plain(FileStream.class, file.toString()).get("stream"),
        adapted(2, RemoteWorkers.PLACEMENT, FileStream.class, file.toString()).get("stream"));
  }

  private void log(Path directory) throws Exception {
    for (String log : LogLines.LOGS) {
      String file = directory.resolve(log).toString();
      compare(
          "a million remote lines / plain: " + log,
          "ms",
          plain(LogLines.class, log, file).get(log),
          adapted(2, RemoteWorkers.PLACEMENT, LogLines.class, log, file).get(log));
    }
  }

  private void startup() throws Exception {
    List<Double> plain = new ArrayList<>();
    List<Double> adapted = new ArrayList<>();
    for (int round = 0; round < STARTUP_ROUNDS; round++) {
      plain.add(Timing.nanos(() -> plain(Empty.class)) / 1e9);
      adapted.add(Timing.nanos(() -> adapted(2, Empty.class)) / 1e9);
    }
    report.add(
        new Row("start-up and exit, two JVMs", "s", Timing.median(plain), Timing.median(adapted)));
  }

  /** The program whose run time is the cost of starting and ending a job. */
  public static final class Empty {
    public static void main(String[] args) {}
  }

  private Row compare(String name, String unit, Result baseline, Result subject) {
    if (baseline.checksum() != subject.checksum()) {
      throw new IllegalStateException(
          name + ": wrong result " + subject + ", expected " + baseline);
    }
    double nanosPerUnit = Map.of("ns", 1.0, "us", 1e3, "ms", 1e6).get(unit);
    Row row = new Row(name, unit, baseline.nanos() / nanosPerUnit, subject.nanos() / nanosPerUnit);
    report.add(row);
    return row;
  }

  private static Map<String, Result> plain(Class<?> main, String... args) throws Exception {
    return run(java(main, args));
  }

  private Map<String, Result> adapted(int nodes, Class<?> main, String... args) throws Exception {
    return adapted(nodes, List.of(), main, args);
  }

  private Map<String, Result> adapted(
      int nodes, List<String> options, Class<?> main, String... args) throws Exception {
    List<String> launcher = new ArrayList<>(List.of(scifs, "java", "--nodes", "" + nodes));
    launcher.addAll(options);
    Map<String, Result> results = run(command(launcher, main, args));
    for (Result result : results.values()) {
      if (result.processes() != nodes) {
        throw new IllegalStateException(result + " should have run in " + nodes + " processes");
      }
    }
    return results;
  }

  /** Prepares a plain JVM of the JDK that runs this process. */
  static ProcessBuilder java(Class<?> main, String... args) {
    return command(List.of(System.getProperty("java.home") + "/bin/java"), main, args);
  }

  private static ProcessBuilder command(List<String> launcher, Class<?> main, String... args) {
    List<String> command = new ArrayList<>(launcher);
    // A growing young generation makes the first use of each page part of the measurement.
    command.add("-Xmn64m");
    command.addAll(List.of("-cp", System.getProperty("java.class.path"), main.getName()));
    command.addAll(List.of(args));
    ProcessBuilder builder =
        new ProcessBuilder(command).redirectError(ProcessBuilder.Redirect.INHERIT);
    builder.environment().put("JAVA_HOME", System.getProperty("java.home"));
    // Each round must spread its threads alike, even if they are chatty.
    builder.environment().put("SCIFS_JVM_LEARN", "0");
    return builder;
  }

  private static Map<String, Result> run(ProcessBuilder builder) throws Exception {
    // The output is a few lines, which fit in the pipe.
    Process process = builder.start();
    if (!process.waitFor(TIMEOUT_SECONDS, TimeUnit.SECONDS)) {
      terminate(process.toHandle());
      throw new IllegalStateException("timed out: " + builder.command());
    }
    if (process.exitValue() != 0) {
      throw new IllegalStateException(
          "exit code " + process.exitValue() + ": " + builder.command());
    }
    Map<String, Result> results = new LinkedHashMap<>();
    process
        .inputReader()
        .lines()
        .map(Result::parse)
        .forEach(result -> results.put(result.name(), result));
    return results;
  }

  /** Sends SIGTERM first, so that the launcher can unmount its cluster. */
  static void terminate(ProcessHandle process) {
    List<ProcessHandle> descendants = process.descendants().toList();
    process.destroy();
    process.onExit().completeOnTimeout(process, 15, TimeUnit.SECONDS).join().destroyForcibly();
    descendants.forEach(ProcessHandle::destroyForcibly);
  }
}
