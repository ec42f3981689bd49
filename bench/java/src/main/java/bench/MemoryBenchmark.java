package bench;

import bench.Report.Row;
import bench.SpeedUps.PeerTime;
import bench.SpeedUps.Times;
import bench.applications.Application;
import bench.applications.Size;
import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.IOException;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import java.util.OptionalDouble;

/**
 * Lets {@code scifs-bench memory} time a program with half of its memory local. That benchmark
 * alternates between local memory, swap and SciFS, compares the output and limits the time itself.
 */
final class MemoryBenchmark {
  private static final int LOCAL_PERCENT = 50;

  /** Half of a much smaller program would leave no room for the node's daemon. */
  private static final String SHORT_SIZE = "128M";

  private final Options options;
  private final Report report;
  private final Size size;

  MemoryBenchmark(Options options, Report report, Size size) {
    this.options = options;
    this.report = report;
    this.size = size;
  }

  /** Reports on a program, and leaves the full results in a directory. */
  Times run(Application application, Path directory) throws IOException, InterruptedException {
    String name = application.label();
    System.err.printf("  %s: local memory, swap and two nodes ...%n", name);
    Path file = directory.resolve("results.json");
    ProcessBuilder builder = new ProcessBuilder(command(name)).inheritIO();
    int exitCode = builder.redirectOutput(file.toFile()).start().waitFor();
    if (exitCode != 0) {
      throw new IOException("scifs-bench memory has exited with " + exitCode + "; see " + file);
    }
    JsonNode results = new ObjectMapper().readTree(file.toFile());
    JsonNode line = results.required("lines").required(0);
    double local = seconds(line.required("local"));
    double scifs = seconds(line.required("scifs"));
    Optional<PeerTime> swap = swapTime(line.required("swap"), local);

    report.add(new Row(name + ": half of its memory local", "s", local, scifs));
    report.addNote(
        "%s: %s; its peak is %d MiB of %d",
        name,
        results.required("title").asText(),
        line.required("scifs").required("peak_mib").asInt(),
        line.required("limit_mib").asInt());
    if (swap.isPresent()) {
      String bound = swap.get().wasStopped() ? "over " : "";
      report.addNote("%s: swap takes %s%.2f s", name, bound, swap.get().seconds());
    }
    return new Times(local, OptionalDouble.empty(), scifs, swap);
  }

  private List<String> command(String name) {
    List<String> command = new ArrayList<>();
    // It needs root for its hosts, cgroups and swap file, but runs the programs as another user.
    if (!User.isCallerRoot()) {
      command.addAll(List.of("sudo", "--preserve-env"));
    }
    command.add(Path.of(options.scifs()).resolveSibling("scifs-bench").toString());
    command.addAll(List.of("memory", "--json", "--only=" + name, "--share=" + LOCAL_PERCENT));
    command.addAll(List.of("--link=" + options.link(), "--rounds=" + options.rounds()));
    if (size == Size.SHORT) {
      command.add("--size=" + SHORT_SIZE);
    }
    command.addAll(options.memoryOptions());
    return command;
  }

  private static Optional<PeerTime> swapTime(JsonNode outcome, double localSeconds) {
    if (outcome.isNull()) {
      return Optional.empty();
    }
    boolean wasStopped = outcome.required("outcome").asText().equals("timed_out");
    double seconds = outcome.required("ratio").asDouble() * localSeconds;
    return Optional.of(new PeerTime(seconds, wasStopped));
  }

  private static double seconds(JsonNode outcome) {
    return outcome.required("seconds").asDouble();
  }
}
