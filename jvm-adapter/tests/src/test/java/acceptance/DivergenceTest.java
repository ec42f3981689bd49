package acceptance;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertLinesMatch;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import javax.tools.ToolProvider;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.FieldSource;
import scenarios.Unshareable;

/** What cannot work as on one JVM fails with an explanation. */
class DivergenceTest {
  private static final String SOURCE =
      """
      public class Main {
        static class Point { %s }

        public static void main(String[] args) throws Exception {
          Point point = new Point();
          point.y = 7;
          long home = ProcessHandle.current().pid();
          for (int i = 0; i < 2; i++) {
            Thread thread = new Thread(() -> {
              if (ProcessHandle.current().pid() != home) System.out.println("read " + point.y);
            });
            thread.setUncaughtExceptionHandler((t, e) ->
                System.err.println(e instanceof LinkageError ? "LinkageError: " + e : e));
            thread.start();
            thread.join();
          }
        }
      }
      """;

  @Tag("slow")
  @ParameterizedTest
  @FieldSource("acceptance.Jdk#ALL")
  void memoryOfOneProcessIsRefusedElsewhere(Jdk jdk) throws Exception {
    Job.Result result = Job.distributed(jdk, 2, Job.program(Unshareable.class)).assertExit(0);
    assertLinesMatch(
        List.of(
            "writableMapping: elsewhere refused: (?=.*mapping of /)(?=.*READ_ONLY).*",
            "writableMapping: at home 2",
            "cases run: 1"),
        result.out().lines().toList(),
        result::toString);
  }

  @Test
  void mismatchedClassesGiveLinkageError(@TempDir Path directory) throws Exception {
    Path first = compile(directory.resolve("first"), "int x, y;");
    Path second = compile(directory.resolve("second"), "long w; int y;");
    try (DevCluster cluster = new DevCluster(directory.resolve("cluster"), 2, "256M")) {
      Job rank0 = cluster.launchRank(Jdk.oldest(), 0, 2, "-cp", first, "Main");
      Job rank1 = cluster.launchRank(Jdk.oldest(), 1, 2, "-cp", second, "Main");
      Job.Result result = rank0.await();
      rank1.await();
      assertTrue(
          result.err().contains("LinkageError") && result.err().contains("Point"),
          result::toString);
      assertFalse(result.out().contains("read"), result::toString);
    }
  }

  private static Path compile(Path directory, String fields) throws IOException {
    Path source =
        Files.writeString(
            Files.createDirectory(directory).resolve("Main.java"), SOURCE.formatted(fields));
    assertEquals(
        0,
        ToolProvider.getSystemJavaCompiler()
            .run(null, null, null, "--release", "17", source.toString()));
    return directory;
  }
}
