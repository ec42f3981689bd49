package acceptance;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import scenarios.Transactions;

/** Transactions over cells, in one JVM and in several. */
class TransactionTest {
  private static final List<String> PROGRAM =
      Job.program(Transactions.class, "misuse", "nesting", "retry", "starvation", "transfers");
  private static final String OUTPUT =
      """
      misuse: java.lang.IllegalStateException java.lang.IllegalStateException
      misuse: java.lang.IllegalStateException
      nesting: bnull [saw b] java.lang.ArithmeticException null
      retry: 15 java.util.concurrent.CancellationException true
      starvation: 1
      transfers: 100 100
      cases run: 5
      """;

  @Test
  void transactionsWorkUnderPlainJava() throws Exception {
    assertEquals(OUTPUT, Job.plain(Jdk.oldest(), PROGRAM).assertExit(0).out());
  }

  @Test
  void transactionsWorkAcrossJvms() throws Exception {
    assertEquals(OUTPUT, Job.distributed(Jdk.oldest(), 2, PROGRAM).assertExit(0).out());
  }

  @Test
  void killedJvmsLeaveNoPartOfATransaction(@TempDir Path directory) throws Exception {
    try (DevCluster cluster = new DevCluster(directory, 2, "512M")) {
      Path heaps = Files.createDirectory(cluster.mount(0).resolve("heaps"));
      Files.setAttribute(heaps, "user:scifs.replicas", "2".getBytes(StandardCharsets.UTF_8));
      List<String> options = List.of("--heap", "128M", "--heap-file", "heaps/bank");
      for (int kill = 0; kill < (Job.FULL ? 40 : 3); kill++) {
        Job job =
            cluster.launch(
                Jdk.oldest(), kill % 2, options, Job.program(Transactions.class, "work"));
        assertEquals("work: working\n", job.awaitOutput("working\n"));
        job.jvm().destroyForcibly();
        job.await();
      }
      Job audit =
          cluster.launch(Jdk.oldest(), 0, options, Job.program(Transactions.class, "audit"));
      assertEquals("audit: true\ncases run: 1\n", audit.await().assertExit(0).out());
    }
  }
}
