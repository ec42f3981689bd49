package acceptance;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertLinesMatch;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.junit.jupiter.api.Assumptions.assumeTrue;

import java.util.List;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.FieldSource;
import org.junit.jupiter.params.provider.ValueSource;
import scenarios.BlockedSubclass;
import scenarios.CustomLayer;
import scenarios.CyclicInitializers;
import scenarios.ForeignPointer;
import scenarios.InitializerCallback;
import scenarios.LoaderMonitor;
import scenarios.LocalRegistries;
import scenarios.LocalSetting;
import scenarios.Stopping;
import scenarios.Unshareable;

/** What cannot work as on one JVM fails with an explanation. */
@Rotating
class DivergenceTest {
  @ParameterizedTest
  @FieldSource("acceptance.Jdk#ALL")
  void stoppingAThreadIsRefusedInEveryJvm(Jdk jdk) throws Exception {
    Job.Result result = Job.distributed(jdk, 2, Job.program(Stopping.class)).assertExit(0);
    String perJvm = "java.lang.UnsupportedOperationException\nentered\n";
    assertEquals(perJvm.repeat(2), result.out(), result::toString);
  }

  @ParameterizedTest
  @FieldSource("acceptance.Jdk#ALL")
  void settingOfOneJvmIsReportedOnceByName(Jdk jdk) throws Exception {
    Job.Result result = Job.distributed(jdk, 2, Job.program(LocalSetting.class)).assertExit(0);
    assertLinesMatch(
        List.of("scifs: java.beans.Beans.setDesignTime affects only the threads of rank 1; .*"),
        result.err().lines().filter(line -> line.contains("affects only")).toList(),
        result::toString);
  }

  @ParameterizedTest
  @FieldSource("acceptance.Jdk#ALL")
  void registriesOfOneJvmAreReportedByName(Jdk jdk) throws Exception {
    Job.Result result = Job.distributed(jdk, 2, Job.program(LocalRegistries.class)).assertExit(0);
    assertTrue(result.err().contains("Finalizable is reachable from"), result::toString);
    assertLinesMatch(
        List.of(
            "scifs: java.lang.ref.Cleaner.create affects only the threads of rank 0; .*",
            "scifs: java.util.logging.Level.<init> affects only the threads of rank 0; .*",
            "scifs: .*MBeanServer.registerMBean affects only the threads of rank 0; .*",
            "scifs: java.awt.EventQueue has a separate event thread on rank 1; .*",
            "scifs: .*Inquirer.write uses Thread.currentThread.*",
            "scifs: .*Inquirer.write uses Thread.start.*",
            "scifs: rank 0 shares its own java.lang.ModuleLayer, .*",
            "scifs: rank 0 shares its own .*ThreadImpl, .*",
            "scifs: rank 0 shares its own javax.net.ssl.SSLContext, .*"),
        result.err().lines().filter(line -> line.contains("--place")).toList(),
        result::toString);
  }

  @Test
  void monitorOfACustomLoaderIsReportedOnceByName() throws Exception {
    Job.Result result = Job.distributed(Jdk.oldest(), 2, Job.program(LoaderMonitor.class));
    assertEquals("true\n".repeat(3), result.assertExit(0).out(), result::toString);
    assertLinesMatch(
        List.of("scifs: rank 1 locks a java.net.URLClassLoader of rank 0, .*"),
        result.err().lines().filter(line -> line.contains("--place")).toList(),
        result::toString);
  }

  @Test
  void classOfACustomLayerIsReportedByName() throws Exception {
    Job.Result result = Job.distributed(Jdk.newest(), 2, Job.program(CustomLayer.class));
    assertEquals("module plugins\nplugin\n", result.assertExit(0).out(), result::toString);
    assertLinesMatch(
        List.of("scifs: rank 1 has scenarios.CustomLayer.Plugin of a custom ModuleLayer .*"),
        result.err().lines().filter(line -> line.contains("--place")).toList(),
        result::toString);
  }

  @Test
  void initializerThatRankZeroCannotRunEndsTheJob() throws Exception {
    Job.Result result = Job.distributed(Jdk.oldest(), 2, Job.program(CyclicInitializers.class));
    assertTrue(
        result.assertExit(32).err().contains("needs scenarios.CyclicInitializers$Facade"),
        result::toString);
  }

  @ParameterizedTest(name = "{0} nodes")
  @ValueSource(ints = {2, 3})
  void forwardedCallThatNeedsItsCallersInitializerEndsTheJob(int nodes) throws Exception {
    Job.Result result =
        Job.distributed(Jdk.oldest(), nodes, Job.program(InitializerCallback.class));
    assertTrue(
        result.assertExit(32).err().contains("needs scenarios.InitializerCallback$Driver"),
        result::toString);
  }

  @Test
  void initializerThatLastsLongIsReportedAndMayStillEnd() throws Exception {
    List<String> program = Job.program(BlockedSubclass.class);
    Job.plain(Jdk.oldest(), program).assertExit(0);
    Job.Result result = Job.distributed(Jdk.oldest(), 2, "-Dscifs.initializerSeconds=2", program);
    assertTrue(
        result
            .assertExit(0)
            .err()
            .contains("initializer of scenarios.BlockedSubclass$Base has run"),
        result::toString);
  }

  @ParameterizedTest
  @FieldSource("acceptance.Jdk#ALL")
  void memoryOfOneProcessIsRefusedElsewhere(Jdk jdk) throws Exception {
    Job.Result result =
        Job.distributed(
            jdk, 2, "--add-opens=java.base/java.nio=ALL-UNNAMED", Job.program(Unshareable.class));
    assertTrue(result.assertExit(0).err().contains("can reach native addresses"), result::toString);
    assertLinesMatch(
        List.of(
            "writableMapping: elsewhere refused: (?=.*mapping of /)(?=.*READ_ONLY).*",
            "writableMapping: at home 2",
            "cases run: 1"),
        result.out().lines().toList(),
        result::toString);
  }

  @Test
  void pointerOfOneProcessCanBeKeptButNotFollowedElsewhere() throws Exception {
    assumeTrue(Jdk.newest().version() >= 22);
    Job.Result result = Job.distributed(Jdk.newest(), 2, Job.program(ForeignPointer.class));
    assertLinesMatch(
        List.of("true", ".*valid only in rank 0 .*--place", "followed"),
        result.assertExit(0).out().lines().toList(),
        result::toString);
    assertLinesMatch(
        List.of(
            "scifs: scenarios.ForeignPointer.* takes the address of native memory.*--place",
            "scifs: scenarios.ForeignPointer.follow follows a native address.*--place"),
        result.err().lines().filter(line -> line.contains("in one JVM only")).toList(),
        result::toString);
  }
}
