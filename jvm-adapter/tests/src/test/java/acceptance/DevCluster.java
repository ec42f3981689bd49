package acceptance;

import java.io.IOException;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;

/** A cluster of {@code scifs dev}, for tests that start the ranks themselves. */
final class DevCluster implements AutoCloseable {
  private final Path directory;
  private final List<Job> jobs = new ArrayList<>();

  DevCluster(Path directory, int nodes, String memory) throws Exception {
    this.directory = directory;
    Job.run(
            Jdk.oldest(),
            Job.scifs(),
            "dev",
            "up",
            "--nodes",
            nodes,
            "-o",
            "memory=" + memory,
            directory)
        .assertExit(0);
  }

  Path mount(int node) {
    return directory.resolve("n" + (node + 1));
  }

  /** Starts {@code scifs java} on a node. Closing the cluster ends the job. */
  Job launch(Jdk jdk, int node, Object... arguments) throws IOException {
    Job job = new Job(jdk, Job.scifs(), "java", "--mount", mount(node), List.of(arguments));
    jobs.add(job);
    return job;
  }

  Job launchRank(Jdk jdk, int rank, int size, Object... arguments) throws IOException {
    return launch(jdk, rank, "--job", "test", "--rank", rank, "--size", size, List.of(arguments));
  }

  @Override
  public void close() throws IOException {
    for (Job job : jobs) {
      job.close();
    }
    try (Job down = new Job(Jdk.oldest(), Job.scifs(), "dev", "down", directory)) {
      down.await().assertExit(0);
    } catch (InterruptedException e) {
      throw new java.io.InterruptedIOException("scifs dev down");
    }
  }
}
