package acceptance;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import scenarios.Pools;

/**
 * In a first run without options, only those tasks leave their pool's JVM that can gain from it.
 */
class PoolTest {
  @TempDir Path directory;

  @Test
  void onlyLongTasksLeaveAndOnlyWhileTheirHomeIsBusy() throws Exception {
    String function = "int Java_scenarios_Pools_00024Library_next(void *e, void *c, int n)";
    Path source = Files.writeString(directory.resolve("next.c"), function + " { return n + 1; }");
    Path library = directory.resolve("next.so");
    Job.run(Jdk.newest(), "cc", "-shared", "-fPIC", "-o", library, source).assertExit(0);

    List<?> launcher = List.of("env", "--unset=SCIFS_JVM_TASKS", Job.scifs(), "java", "--nodes", 2);
    List<String> options = List.of("-XX:ActiveProcessorCount=2", "-Dlibrary=" + library);
    for (Jdk jdk : Jdk.allOr(1)) {
      Job.Result result = Job.run(jdk, launcher, options, Job.program(Pools.class)).assertExit(0);
      assertEquals(
          """
          tiny [0]
          short [0]
          long [0, 1]
          native [0]
          phases [0, 1]
          futures [0, 1]
          stream [0, 1]
          serial [0]
          """,
          result.out(),
          result::toString);
    }
  }
}
