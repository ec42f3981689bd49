package acceptance;

import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.List;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import scenarios.Lifecycle;

/** A job ends and uses its standard streams as one JVM does. */
@Rotating
class LifecycleTest {
  @ParameterizedTest(name = "{0}")
  @CsvSource({
    "remoteExit, 0, 2, 42, ''",
    "uncaughtInMain, 1, 2, 1, Exception in thread \"main\" java.lang.IllegalStateException",
    "uncaughtInThread, 0, 2, 0, Exception in thread \"worker\" java.lang.IllegalStateException",
    "threadsOutliveMain, 1, 3, 0, ''",
    "standardStreams, 0, 3, 0, ''"
  })
  void behavesAsOneJvm(String scenario, int jdkIndex, int nodes, int exitCode, String error)
      throws Exception {
    for (Jdk jdk : Jdk.allOr(jdkIndex)) {
      List<String> program = Job.program(Lifecycle.class, scenario);
      Job.Result plain = Job.plain(jdk, program).assertExit(exitCode);
      Job.Result result = Job.distributed(jdk, nodes, program).assertMatches(plain);
      assertTrue(result.err().contains(error), result::toString);
      assertTrue(result.processes("threads") > 1, result::toString);
    }
  }
}
