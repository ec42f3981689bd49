package bench;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.File;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.NoSuchFileException;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;

/**
 * What a JVM has spent in a whole run, in seconds. The program's CPU time includes its garbage
 * collection, and waiting is summed over its threads.
 */
record Costs(double compiler, double program, double daemon, double waiting) {
  private static final double TICKS_PER_SECOND = 100;

  /** Reads the result of {@code --profile-json}, which has an entry for each JVM. */
  static List<Costs> read(Path profile) throws IOException {
    List<Costs> all = new ArrayList<>();
    for (JsonNode jvm : new ObjectMapper().readTree(profile.toFile()).required("jvms")) {
      double compiler = jvm.requiredAt("/cpu/compiler_seconds").asDouble();
      all.add(
          new Costs(
              compiler,
              jvm.requiredAt("/cpu/total_seconds").asDouble() - compiler,
              jvm.required("daemon_cpu_seconds").asDouble(),
              jvm.requiredAt("/faults/remote_seconds").asDouble()));
    }
    return all;
  }

  static Costs sum(List<Costs> all) {
    return new Costs(
        all.stream().mapToDouble(Costs::compiler).sum(),
        all.stream().mapToDouble(Costs::program).sum(),
        all.stream().mapToDouble(Costs::daemon).sum(),
        all.stream().mapToDouble(Costs::waiting).sum());
  }

  /** Measures plain Java, which has no launcher to do it. */
  static Costs ofThisProcess() throws IOException {
    double compiler = 0;
    for (File thread : new File("/proc/self/task").listFiles()) {
      try {
        String stat = Files.readString(thread.toPath().resolve("stat"));
        compiler += stat.contains("CompilerThre") ? cpuSeconds(stat) : 0;
      } catch (NoSuchFileException ended) {
        // The total below includes it.
      }
    }
    double total = cpuSeconds(Files.readString(Path.of("/proc/self/stat")));
    return new Costs(compiler, total - compiler, 0, 0);
  }

  /** Adds utime and stime; see proc_pid_stat(5). */
  private static double cpuSeconds(String stat) {
    String[] fields = stat.substring(stat.lastIndexOf(')') + 2).split(" ");
    return (Long.parseLong(fields[11]) + Long.parseLong(fields[12])) / TICKS_PER_SECOND;
  }
}
