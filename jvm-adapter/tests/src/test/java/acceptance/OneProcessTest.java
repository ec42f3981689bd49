package acceptance;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.List;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import scenarios.PoolSizes;
import scenarios.Stuck;
import scenarios.Surroundings;

/** A job on several machines looks like one process on the first, and fails as one. */
@Rotating
class OneProcessTest {
  private static final int FAILED = 32;

  @Test
  void otherRanksHaveTheSurroundingsOfTheFirst() throws Exception {
    Machines machines = Machines.get();
    Machines.Environment environment =
        machines.newEnvironment("LANG=C.UTF-8", "TZ=Asia/Tokyo", "ONLY_HERE=yes");
    String directory = environment.directory();
    List<String> program = Machines.program(Surroundings.class);
    List<?> first =
        List.of(
            List.of("-Dgiven=yes", "-Duser.language=de", "-Duser.country=CH"),
            List.of("-Duser.home=" + directory, "-Djava.io.tmpdir=" + directory),
            program);
    for (Jdk jdk : Jdk.allOr(0)) {
      Job.Result plain = machines.plain(jdk, environment, first).assertExit(0);
      try (Machines.Ranks job =
          machines.launch(jdk, 2, environment, first, List.of("-Dunwanted=yes", program))) {
        Job.Result result = job.await().assertMatches(plain);
        assertEquals(2, result.processes("threads"), result::toString);
      }
    }
  }

  @Test
  void poolsOfTheJdkHaveAThreadForEachProcessorOfTheJob() throws Exception {
    Machines machines = Machines.get();
    // JVMs with the same set of processors would count once. The command follows the variables.
    Machines.Environment confined = machines.newEnvironment("taskset", "--cpu-list", "0");
    List<?> program = List.of("-XX:ActiveProcessorCount=4", Machines.program(PoolSizes.class));
    for (Jdk jdk : Jdk.ALL) {
      try (Machines.Ranks job = machines.launch(jdk, 2, confined, program, program)) {
        assertEquals(
            "processors 8\ncommon 7\nnew 8\nstealing 8\nprocesses 2\n",
            job.await().assertExit(0).out());
      }
    }
  }

  @Test
  void localDirectoryIsEachMachinesOwn() throws Exception {
    List<String> program = Machines.program(Surroundings.class, "whichMachine");
    try (Machines.Ranks job =
        Machines.get().launch(Jdk.newest(), 2, "--local", "/mnt/machine", program)) {
      assertEquals("whichMachine: machine 1\ncases run: 1\n", job.await().assertExit(0).out());
    }
  }

  @ParameterizedTest(name = "rank {0}")
  @ValueSource(ints = {0, 1})
  void killingAJvmDuringAForwardedCallEndsTheJob(int victim) throws Exception {
    List<String> program = Machines.program(Stuck.class, "inAForwardedCall");
    try (Machines.Ranks job = Machines.get().launch(Jdk.at(victim), 2, program)) {
      job.first().awaitOutput("ready");
      ProcessHandle jvm = job.launchers().get(victim).jvm();
      jvm.destroyForcibly();
      String cause = "the job failed: the JVM of rank %d (pid %d on".formatted(victim, jvm.pid());
      for (Job launcher : job.launchers()) {
        Job.Result result = launcher.await().assertExit(FAILED);
        assertTrue(result.err().contains(cause), result::toString);
        assertTrue(result.err().contains("was killed by SIGKILL"), result::toString);
      }
    }
  }
}
