package acceptance;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import scenarios.ClusterApi;

/** The optional API places threads and shares named roots. */
@Rotating
class ClusterApiTest {
  private static final List<String> PROGRAM =
      Job.program(ClusterApi.class, "placement", "roots", "spreading");
  private static final String ROOTS =
      """
      roots: null
      roots: [2] true java.lang.ClassCastException
      roots: null
      roots: 4
      """;

  @Test
  void plainJavaIsAClusterOfOne() throws Exception {
    assertEquals(
        "placement: 0 1\nplacement: [0, 0]\nplacement: 1 true\n"
            + ROOTS
            + "spreading: {pinned=[0], x=[0], y=[0], z=[0]}\n"
            + "cases run: 3\n",
        Job.plain(Jdk.oldest(), PROGRAM).assertExit(0).out());
  }

  @Test
  void threadsStartOnTheChosenNodeAndEachSiteIsSpread() throws Exception {
    String placement =
        """
        placement: 0 3
        placement: [2, 2]
        placement: [1, 1]
        placement: [0, 0]
        placement: 3 true
        """;
    String spreading = "spreading: {pinned=[2], x=[0, 1, 2], y=[0, 1, 2], z=[0, 1, 2]}\n";
    List<String> rules = List.of("--place", "pin*=2", "--place", "absent=spread");
    Job.Result result = Job.distributed(Jdk.newest(), 3, rules, PROGRAM).assertExit(0);
    assertEquals(placement + ROOTS + spreading + "cases run: 3\n", result.out());
    assertTrue(result.err().contains("absent=spread applied to no thread"), result::toString);
  }

  @Test
  void separateProgramsShareNamedRoots(@TempDir Path directory) throws Exception {
    try (DevCluster cluster = new DevCluster(directory, 2, "256M")) {
      List<Job> jobs = new ArrayList<>();
      for (int node = 0; node < 2; node++) {
        jobs.add(
            cluster.launch(
                Jdk.oldest(),
                node,
                "--heap-file",
                cluster.mount(node).resolve("roots"),
                Job.program(ClusterApi.class, "rendezvous")));
      }
      for (Job job : jobs) {
        assertEquals("rendezvous: 2 true\ncases run: 1\n", job.await().assertExit(0).out());
      }
    }
  }
}
