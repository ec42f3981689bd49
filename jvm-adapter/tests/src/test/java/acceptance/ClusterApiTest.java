package acceptance;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import scenarios.ClusterApi;

/** The optional API places threads and shares named roots. */
class ClusterApiTest {
  private static final List<String> PROGRAM = Job.program(ClusterApi.class, "placement", "roots");
  private static final String ROOTS =
      """
      roots: null
      roots: [2] true java.lang.ClassCastException
      roots: null
      roots: 4
      cases run: 2
      """;

  @Test
  void plainJavaIsAClusterOfOne() throws Exception {
    assertEquals(
        "placement: 0 1\nplacement: [0, 0]\nplacement: 1 true\n" + ROOTS,
        Job.plain(Jdk.oldest(), PROGRAM).assertExit(0).out());
  }

  @Test
  void threadsStartOnTheChosenNode() throws Exception {
    String placement =
        """
        placement: 0 3
        placement: [2, 2]
        placement: [1, 1]
        placement: [0, 0]
        placement: 3 true
        """;
    assertEquals(placement + ROOTS, Job.distributed(Jdk.newest(), 3, PROGRAM).assertExit(0).out());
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
