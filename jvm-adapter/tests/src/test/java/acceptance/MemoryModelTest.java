package acceptance;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.api.parallel.Execution;
import org.junit.jupiter.api.parallel.ExecutionMode;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.MethodSource;

/**
 * The tests in {@code litmus/} show no forbidden outcome, unless the adapter has a bug. One job
 * runs at a time, because its actors need the processors in order to overlap.
 */
@Execution(ExecutionMode.SAME_THREAD)
class MemoryModelTest {
  /** One test has three actors. */
  private static final int NODES = 3;

  /** A sample takes about a millisecond, so C2 has to compile the tests far sooner than usual. */
  private static final List<?> WARM =
      List.of(
          Machines.EARLY_C2,
          "-XX:CompileCommand=CompileThresholdScaling,litmus.*::*,0.005",
          "-XX:CompileCommand=BackgroundCompilation,litmus.*::*,false");

  private static final List<String> PROGRAM =
      List.of("-cp", Machines.ADAPTER.resolve("litmus/target/lib/*").toString(), "litmus.Main");

  /** The program runs these in alphabetical order. */
  private static final List<String> GROUPS =
      List.of("Atomics", "Controls", "Finals", "Locks", "Neighbours", "Publication", "Volatiles");

  private static final List<SeededBug> BUGS =
      List.of(
          new SeededBug(
              "Atomics.IncrementOfAnElement",
              "runtime/mirror/Slot",
              "old = updateReplicated(update, shift, operand, expected);",
              "old = mirror instanceof int[] ? update.apply(mirror, localOffset, shift, operand, 0)"
                  + " : updateReplicated(update, shift, operand, expected);"),
          new SeededBug(
              "Finals.OfAllKinds",
              "runtime/mirror/Replicas",
              "Bits.put(base, field.localOffset, field.sizeShift, bits);",
              "if (!field.owner.getName().startsWith(\"litmus.Finals$OfAllKinds$\"))"
                  + " Bits.put(base, field.localOffset, field.sizeShift, bits);"),
          SeededBug.atStart(
              "Locks.MonitorOfTheObject",
              "runtime/monitor/Handovers",
              "long monitorOf(Object object) {",
              "object",
              "return 0;"),
          SeededBug.atStart(
              "Volatiles.GuardsAReference",
              "runtime/barrier/Volatiles",
              "long get(SharedObject mirror, int offset, int shift) {",
              "mirror",
              "return Bits.getVolatile(null, mirror.$scifs$address + offset, shift);"));

  static List<Jdk> jdks() {
    return Jdk.allOr(0);
  }

  static List<String> models() {
    return Job.FULL ? List.of("lazy", "strict") : List.of("lazy");
  }

  @ParameterizedTest
  @MethodSource("jdks")
  void noOutcomeIsForbiddenAndAllRacesOccur(Jdk jdk) throws Exception {
    String samples = "-Dsamples=" + (Job.FULL ? 5000 : 300);
    for (String model : models()) {
      List<?> options = List.of("--consistency", model, WARM, samples, PROGRAM);
      try (Job job = Job.startDistributed(jdk, NODES, options)) {
        // On a slow machine, all groups together could exceed the timeout of a single wait.
        for (String group : GROUPS) {
          job.awaitOutput(" " + group + ".");
        }
        System.out.print(job.await().assertExit(0).out());
      }
    }
  }

  @Rotating
  @Test
  void seededBugsAreCaught(@TempDir Path directory) throws Exception {
    Path agent = SeededBug.buildAgent(BUGS, directory);
    // The image of this agent must not replace the real one in the cache.
    List<String> environment =
        List.of("env", "SCIFS_JVM_JAR=" + agent, "XDG_CACHE_HOME=" + directory);
    List<String> tests = BUGS.stream().map(SeededBug::test).toList();
    List<?> launcher = List.of(environment, Job.scifs(), "java", "--nodes", 2);
    // A test ends at its first forbidden outcome.
    Job.Result result = Job.run(Jdk.oldest(), launcher, WARM, "-Dsamples=20000", PROGRAM, tests);
    List<String> caught = new ArrayList<>();
    for (String line : result.assertExit(1).out().lines().toList()) {
      if (line.startsWith("FORBIDDEN ")) {
        caught.add(line.split(" ")[1]);
      }
    }
    assertEquals(tests, caught, result::toString);
  }
}
