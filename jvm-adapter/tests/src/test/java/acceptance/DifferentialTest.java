package acceptance;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.junit.jupiter.params.provider.Arguments.arguments;

import java.util.ArrayList;
import java.util.List;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.Arguments;
import org.junit.jupiter.params.provider.MethodSource;
import programs.ArrayCases;
import programs.ArraySharingCases;
import programs.CollectionCases;
import programs.ConcurrentCases;
import programs.ConstantCases;
import programs.ExecutorCases;
import programs.FileCases;
import programs.HandleCases;
import programs.HandoverCases;
import programs.IoCases;
import programs.JdkStateCases;
import programs.LanguageCases;
import programs.LoaderCases;
import programs.LoopCases;
import programs.MonitorCases;
import programs.NetworkCases;
import programs.ObjectCases;
import programs.ReferenceCases;
import programs.ReflectionCases;
import programs.SetupCases;
import programs.StaticCases;
import programs.StoreCases;
import programs.StringCases;
import programs.TaskCases;
import programs.ThreadCases;
import programs.ValueCases;
import programs.VirtualThreadCases;
import scenarios.GuavaSuites;
import scenarios.Libraries;
import scenarios.Verification;

/** Programs print the same under plain {@code java} and on several JVMs. */
class DifferentialTest {
  private static final List<Class<?>> PROGRAMS =
      List.of(
          ObjectCases.class,
          ArrayCases.class,
          StringCases.class,
          StaticCases.class,
          LanguageCases.class,
          ReflectionCases.class,
          ThreadCases.class,
          MonitorCases.class,
          CollectionCases.class,
          ValueCases.class,
          ConcurrentCases.class,
          ExecutorCases.class,
          IoCases.class,
          VirtualThreadCases.class,
          LoopCases.class,
          JdkStateCases.class,
          Libraries.class,
          ArraySharingCases.class,
          FileCases.class,
          NetworkCases.class,
          SetupCases.class,
          LoaderCases.class,
          HandleCases.class,
          StoreCases.class,
          HandoverCases.class,
          ConstantCases.class,
          ReferenceCases.class);

  /** What the optimizing compiler makes of the barriers matters to these. */
  private static final List<Class<?>> OF_BARRIERS =
      List.of(
          ObjectCases.class,
          ArrayCases.class,
          StringCases.class,
          MonitorCases.class,
          CollectionCases.class,
          ConcurrentCases.class,
          LoopCases.class,
          ArraySharingCases.class,
          StoreCases.class,
          HandoverCases.class);

  /** None of these has a regression test for lost or wrong data. Remove a program that gets one. */
  private static final List<Class<?>> ROTATING =
      List.of(
          StaticCases.class,
          LanguageCases.class,
          ValueCases.class,
          ExecutorCases.class,
          IoCases.class,
          VirtualThreadCases.class,
          Libraries.class,
          SetupCases.class,
          HandleCases.class);

  private static final List<Integer> SIZES = List.of(2, 4);
  private static final List<String> COLLECTORS = List.of("G1", "Parallel", "Serial", "Z");
  private static final List<String> MODELS = List.of("strict", "lazy");

  /**
   * A full run has each program on every JDK, at both sizes and under both models. Otherwise each
   * program runs once, with the settings in rotation, and each collector on every JDK.
   */
  private static List<Arguments> combinations() {
    List<Arguments> all = new ArrayList<>();
    for (int p = 0; p < PROGRAMS.size(); p++) {
      Class<?> program = PROGRAMS.get(p);
      if (Job.FULL) {
        for (Jdk jdk : Jdk.ALL) {
          for (int nodes : SIZES) {
            for (int c = 0; c < COLLECTORS.size(); c++) {
              String model = MODELS.get((c + SIZES.indexOf(nodes)) % MODELS.size());
              all.add(arguments(program, jdk, nodes, COLLECTORS.get(c), model));
            }
          }
        }
      } else {
        all.add(
            arguments(
                program,
                Jdk.at(p),
                SIZES.get(p % 8 == 3 ? 1 : 0),
                COLLECTORS.get((p / 2 + p / 8) % COLLECTORS.size()),
                MODELS.get(p / 4 % MODELS.size())));
      }
    }
    return all;
  }

  static List<Arguments> fixedCombinations() {
    return combinations().stream().filter(row -> !ROTATING.contains(row.get()[0])).toList();
  }

  static List<Arguments> rotatingCombinations() {
    return combinations().stream().filter(row -> ROTATING.contains(row.get()[0])).toList();
  }

  @ParameterizedTest(name = "{0}, {1}, {2} nodes, {3}, {4}")
  @MethodSource("fixedCombinations")
  void programPrintsTheSame(Class<?> program, Jdk jdk, int nodes, String collector, String model)
      throws Exception {
    List<String> compilers = OF_BARRIERS.contains(program) ? Machines.EARLY_C2 : Machines.SHORT_RUN;
    List<?> options = List.of("-XX:+Use" + collector + "GC", compilers);
    Job.Result result = compare(jdk, nodes, model, List.of(options, Job.program(program)));
    if (program == NetworkCases.class) {
      assertEquals(nodes, result.processes("handlers"), result::toString);
    }
    if (program == ExecutorCases.class) {
      assertEquals(nodes, result.processes("pool"), result::toString);
    }
  }

  @Rotating
  @ParameterizedTest(name = "{0}, {1}, {2} nodes, {3}, {4}")
  @MethodSource("rotatingCombinations")
  void rotatingProgramPrintsTheSame(
      Class<?> program, Jdk jdk, int nodes, String collector, String model) throws Exception {
    programPrintsTheSame(program, jdk, nodes, collector, model);
  }

  static List<Arguments> arrayPrograms() {
    return List.of(
        arguments(ArrayCases.class, Jdk.at(0), "strict"),
        arguments(ArraySharingCases.class, Jdk.at(1), "lazy"),
        arguments(LoopCases.class, Jdk.at(1), "lazy"));
  }

  /** The programs' arrays are too small to be paged by default. */
  @ParameterizedTest(name = "{0}, {1}, {2}")
  @MethodSource("arrayPrograms")
  void pagedArraysBehaveTheSame(Class<?> program, Jdk jdk, String model) throws Exception {
    List<?> options = List.of("-Dscifs.pagedArrayBytes=1", Machines.EARLY_C2);
    compare(jdk, 2, model, List.of(options, Job.program(program)));
  }

  static List<Jdk> jdks() {
    return Jdk.ALL;
  }

  @ParameterizedTest
  @MethodSource("jdks")
  void taskCannotTellThatItRunsInAnotherJvm(Jdk jdk) throws Exception {
    List<?> launcher = List.of("env", "SCIFS_JVM_TASKS=remote", Job.scifs(), "java", "--nodes", 2);
    List<?> program = List.of(Machines.SHORT_RUN, Job.program(TaskCases.class));
    Job.run(jdk, launcher, program).assertMatches(Job.plain(jdk, program).assertExit(0));
  }

  /** Each version of the JDK has other algorithms in them. */
  @ParameterizedTest
  @MethodSource("jdks")
  void lockFreeClassesWork(Jdk jdk) throws Exception {
    String name = "lockFreeClassesLoseNoWakeupAndNoStore";
    compare(jdk, 2, "lazy", List.of(Machines.SHORT_RUN, Job.program(ConcurrentCases.class, name)));
  }

  /** The adapter relies on how the interpreter and each compiler check for room on the stack. */
  @Rotating
  @ParameterizedTest
  @MethodSource("jdks")
  void stackOverflowLeavesNoMonitorLocked(Jdk jdk) throws Exception {
    List<String> program = Job.program(MonitorCases.class, "stackOverflowLeavesNoMonitorLocked");
    compare(jdk, 2, "lazy", List.of(Machines.EARLY_C2, program));
  }

  /** The case runs alone, so that no earlier one has left an idle helper for the handover. */
  @Rotating
  @ParameterizedTest
  @MethodSource("jdks")
  void exitingThreadStartsAHelper(Jdk jdk) throws Exception {
    String name = "monitorIsHandedOverByAnExitingThread";
    compare(jdk, 2, "lazy", List.of(Machines.SHORT_RUN, Job.program(HandoverCases.class, name)));
  }

  @Rotating
  @ParameterizedTest
  @MethodSource("jdks")
  void rewrittenJdkPassesTheVerifier(Jdk jdk) throws Exception {
    List<?> flags =
        List.of(
            "-XX:+UnlockDiagnosticVMOptions", "-XX:+BytecodeVerificationLocal", Machines.SHORT_RUN);
    List<String> program = Job.program(Verification.class, "java.base", "java.xml", "jdk.compiler");
    assertEquals("verified\n", Job.distributed(jdk, 1, flags, program).assertExit(0).out());
  }

  @Rotating
  @ParameterizedTest
  @MethodSource("jdks")
  void guavaSuitesPassOnSharedCollections(Jdk jdk) throws Exception {
    String stride = "-Dstride=" + (Job.FULL ? 1 : 23);
    Job.Result result = compare(jdk, 2, "lazy", List.of(stride, Job.program(GuavaSuites.class)));
    assertTrue(result.out().contains(" tests, 0 failures"), result::toString);
  }

  private static Job.Result compare(Jdk jdk, int nodes, String model, List<?> arguments)
      throws Exception {
    Job.Result plain = Job.plain(jdk, arguments).assertExit(0);
    Job.Result result =
        Job.distributed(jdk, nodes, "--consistency", model, arguments).assertMatches(plain);
    assertEquals(nodes, result.processes("threads"), result::toString);
    return result;
  }
}
