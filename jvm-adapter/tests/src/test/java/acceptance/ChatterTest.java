package acceptance;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.stream.Stream;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import scenarios.Chatty;

/** A job learns which threads are chatty, and later runs keep those on rank 0. */
@Rotating
class ChatterTest {
  private static final String SPREAD = "timer 1\nhandlers [0, 1]\nworkers [0, 1]\n";
  private static final String KEPT = "timer 0\nhandlers [0]\nworkers [0, 1]\n";
  private static final String LEARNED = "scifs: keeping new threads \"team-*-thread-*\"";
  private static final String APPLIED = "scifs: keeping the threads \"team-*-thread-*\"";

  @TempDir Path cache;

  private Path verdicts;

  /** The tests have their own cache, but need not build its images. */
  @BeforeEach
  void linkImages() throws IOException {
    Path own = Files.createDirectories(cache.resolve("scifs/jvm"));
    verdicts = own.resolve("placement");
    if (Files.exists(Job.CACHE)) {
      for (Path image : list(Job.CACHE)) {
        if (image.getFileName().toString().matches("\\p{XDigit}+-\\p{XDigit}+")) {
          Files.createSymbolicLink(own.resolve(image.getFileName()), image);
        }
      }
    }
  }

  private static List<Path> list(Path directory) throws IOException {
    try (Stream<Path> entries = Files.list(directory)) {
      return entries.toList();
    }
  }

  private Job start(Jdk jdk, String work, String... options) throws IOException {
    return new Job(jdk, learningLauncher(), List.of(options), Job.program(Chatty.class, work));
  }

  private List<?> learningLauncher() {
    List<String> environment = List.of("env", "--unset=SCIFS_JVM_LEARN", "XDG_CACHE_HOME=" + cache);
    return List.of(environment, Job.scifs(), "java", "--nodes", 2);
  }

  private Job.Result run(String work, String... options) throws Exception {
    try (Job job = start(Jdk.oldest(), work, options)) {
      return job.await().assertExit(0);
    }
  }

  private static void assertSays(int times, String message, Job.Result result) {
    long count = result.err().lines().filter(line -> line.startsWith(message)).count();
    assertEquals(times, count, result::toString);
  }

  @Test
  void aKilledRunTeachesTheNextOnesUntilTheirTasksAreLarge() throws Exception {
    try (Job job = start(Jdk.oldest(), "tiny")) {
      job.awaitError("--place 'team-*-thread-*=spread'");
      job.jvms().forEach(ProcessHandle::destroyForcibly);
      Job.Result first = job.await();
      assertEquals(SPREAD, first.out());
      assertSays(1, LEARNED, first);
    }

    Job.Result second = run("none");
    assertEquals(KEPT, second.out(), second::toString);
    assertSays(1, APPLIED, second);

    Job.Result overridden = run("none", "--place", "team-*-thread-*=spread");
    assertEquals(SPREAD.replace("timer 1", "timer 0"), overridden.out());
    assertSays(0, APPLIED, overridden);

    Job.Result large = run("large");
    assertEquals(KEPT, large.out());
    assertSays(1, "scifs: the next run spreads the threads \"team-*-thread-*\"", large);

    Job.Result last = run("none");
    assertEquals(SPREAD, last.out());
    assertSays(0, "scifs: keeping", last);
  }

  @Test
  void forwardedCallsAreChatterAndABrokenCacheDoesNoHarm() throws Exception {
    try (Job job = start(Jdk.newest(), "calls")) {
      job.awaitError(LEARNED);
    }
    Path file = list(verdicts).get(0);
    Files.writeString(file, Job.read(file).replace(' ', '?'));
    assertEquals(SPREAD, run("none").out());

    // Permissions would not stop root from writing.
    Files.delete(file);
    Files.createDirectory(file);
    try (Job job = start(Jdk.oldest(), "calls")) {
      job.awaitError("scifs: cannot write to");
      job.awaitError(LEARNED);
      assertTrue(job.soFar().exitCode() < 0, () -> job.soFar().toString());
    }
  }
}
