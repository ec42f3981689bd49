package acceptance;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.regex.Pattern;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import scenarios.Abandonment;
import scenarios.HeapUse;

/** The shared heap is collected, bounded, and larger than any one JVM or node. */
class HeapTest {
  @ParameterizedTest(name = "{0}, {2}, {3}")
  @CsvSource({
    "garbage, 0, G1, strict",
    "garbage, 1, Z, lazy",
    "movingReferences, 1, Parallel, lazy"
  })
  void collectorKeepsLiveObjects(String scenario, int jdkIndex, String collector, String model)
      throws Exception {
    compareSmallHeaps(scenario, jdkIndex, collector, model);
  }

  @Rotating
  @ParameterizedTest(name = "{0}, {2}, {3}")
  @CsvSource({
    "exhaustion, 1, G1, strict",
    "exhaustion, 0, G1, lazy",
    "endedThreads, 0, G1, strict"
  })
  void smallSharedHeapBehavesAsSmallJavaHeap(
      String scenario, int jdkIndex, String collector, String model) throws Exception {
    compareSmallHeaps(scenario, jdkIndex, collector, model);
  }

  private static void compareSmallHeaps(
      String scenario, int jdkIndex, String collector, String model) throws Exception {
    for (Jdk jdk : Jdk.allOr(jdkIndex)) {
      List<?> program =
          List.of("-XX:+Use" + collector + "GC", Job.program(HeapUse.class, scenario));
      Job.Result plain = Job.plain(jdk, "-Xmx64m", program).assertExit(0);
      Job.Result result =
          Job.distributed(jdk, 2, "--heap", "64M", "--consistency", model, program)
              .assertMatches(plain);
      assertEquals(2, result.processes("threads"), result::toString);
    }
  }

  /** The limit of the JVM's heap is for the scenarios whose garbage is not in the shared one. */
  @Rotating
  @ParameterizedTest(name = "{0}")
  @CsvSource({
    "cyclesWithPrivateData, 0,",
    "cyclesWithBuffers, 0,",
    "cyclesThroughBothJvms, 1,",
    "growthWithoutCycles, 1,",
    "weaklyReferencedRequests, 0, -Xmx128m",
    "softlyReferencedRequests, 1, -Xmx128m",
    "softlyReferencedWrappers, 0, -Xmx128m",
    "requestsBesideABusyThread, 1, -Xmx128m",
    "abandonedLoaders, 1, -Xmx128m",
    "abandonedThreadLocals, 0, -Xmx128m"
  })
  void whatPlainJavaFreesIsFreed(String scenario, int jdkIndex, String limit) throws Exception {
    List<String> options = limit == null ? List.of() : List.of(limit);
    for (Jdk jdk : Jdk.allOr(jdkIndex)) {
      compareInTinyHeap(jdk, List.of(options, Job.program(HeapUse.class, scenario)));
    }
  }

  private static void compareInTinyHeap(Jdk jdk, List<?> program) throws Exception {
    Job.Result plain = Job.plain(jdk, program).assertExit(0);
    Job.distributed(jdk, 2, "--heap", "16M", program).assertMatches(plain);
  }

  @Test
  void weakReferencesToLiveObjectsAreNotCleared() throws Exception {
    for (Jdk jdk : Jdk.allOr(1)) {
      compareInTinyHeap(jdk, Job.program(HeapUse.class, "weakKeysThatAreSharedLater"));
    }
  }

  @Rotating
  @Test
  void imagesThatHaveBeenDrawnOnAreFreed() throws Exception {
    List<?> program = List.of("-Djava.awt.headless=true", Job.program(HeapUse.class, "images"));
    compareInTinyHeap(Jdk.oldest(), program);
  }

  @Test
  void aLargeCollectionStaysInTheOnlyJvmThatUsesIt() throws Exception {
    compareInTinyHeap(Jdk.oldest(), Job.program(HeapUse.class, "largeMapOfOneThread"));
  }

  @Test
  void theUnreadTablesOfACollectionTakeNoRoomInTheSharedHeap() throws Exception {
    compareInTinyHeap(Jdk.oldest(), Job.program(HeapUse.class, "growingListOfOneThread"));
  }

  @Test
  void aLargeArrayStaysInTheJvmOfTheWorkerThatHasCreatedIt() throws Exception {
    List<String> program = Job.program(HeapUse.class, "largeBuffersOfWorkers");
    compareInTinyHeap(Jdk.oldest(), List.of("-Xmx2g", program));
  }

  @Test
  void reusedLazyArraysAreZero() throws Exception {
    List<String> program = Job.program(HeapUse.class, "reusedArrays");
    Job.Result plain = Job.plain(Jdk.oldest(), program).assertExit(0);
    Job.distributed(Jdk.oldest(), 2, "--heap", "16M", "--consistency", "lazy", program)
        .assertMatches(plain);
  }

  @Test
  void unlockingNeedsNoRoomInTheSharedHeap() throws Exception {
    compareInTinyHeap(Jdk.oldest(), Job.program(HeapUse.class, "unlockingWithoutRoom"));
  }

  @Rotating
  @ParameterizedTest(name = "{0}")
  @CsvSource({
    "poolWithoutRoom, 0, a thread could not|cannot recover",
    "taskWithoutRoom, 1, cannot recover",
    "volatileStoreWithoutRoom, 1, could not pass on its changes"
  })
  void synchronizationThatLacksRoomEndsTheJob(String scenario, int jdkIndex, String reason)
      throws Exception {
    for (Jdk jdk : Jdk.allOr(jdkIndex)) {
      List<String> program = Job.program(HeapUse.class, scenario);
      Job.Result result = Job.distributed(jdk, 2, "--heap", "16M", program).assertExit(32);
      assertTrue(Pattern.compile(reason).matcher(result.err()).find(), result::toString);
      assertTrue(result.err().contains("raise --heap"), result::toString);
    }
  }

  @Rotating
  @Test
  void haltingNeedsNoRoomInTheSharedHeap() throws Exception {
    List<String> program = Job.program(HeapUse.class, "haltWithoutRoom");
    Job.distributed(Jdk.oldest(), 2, "--heap", "16M", program).assertExit(7);
  }

  @Rotating
  @Test
  void terminatingNeedsNoRoomInTheSharedHeap() throws Exception {
    List<String> program = Job.program(HeapUse.class, "signalWithoutRoom");
    try (Job job = Job.startDistributed(Jdk.newest(), 2, "--heap", "16M", program)) {
      job.awaitOutput("full");
      ProcessHandle.of(job.pid()).orElseThrow().destroy();
      job.await().assertExit(143);
    }
  }

  @Test
  void unlockingEndsTheJobIfItsHeapFileIsFull(@TempDir Path directory) throws Exception {
    List<String> program = Job.program(HeapUse.class, "unlockingWithoutRoom");
    List<String> options = List.of("--heap", "16M", "--heap-file", "full");
    try (DevCluster cluster = new DevCluster(directory, 2, "160M")) {
      Job first = cluster.launchRank(Jdk.oldest(), 0, 2, options, program);
      Job second = cluster.launchRank(Jdk.oldest(), 1, 2, options, program);
      Job.Result result = first.await().assertExit(32);
      second.await().assertExit(32);
      assertTrue(result.err().contains("could not pass on its changes"), result::toString);
      assertTrue(result.err().contains("raise --heap"), result::toString);
    }
  }

  @Rotating
  @Test
  void abandonedMonitorsAreListedAndFreedAtOnce(@TempDir Path directory) throws Exception {
    Jdk jdk = Jdk.oldest();
    List<String> options = List.of("--heap", "16M", "--heap-file", "kept");
    try (DevCluster cluster = new DevCluster(directory, 2, "160M")) {
      cluster.launch(jdk, 0, options, Job.program(Abandonment.class, "halt")).await().assertExit(0);
      Path heap = cluster.mount(1).resolve("kept");
      Job.Result check = Job.run(jdk, Job.scifs(), "heap", "check", heap).assertExit(32);
      assertEquals(3, check.out().lines().count(), check::toString);
      assertTrue(check.out().contains("monitor of a java.lang.StringBuilder"), check::toString);
      assertTrue(check.err().contains("scifs heap unlock"), check::toString);

      Job.Result idle =
          cluster.launch(jdk, 0, options, Job.program(Abandonment.class, "idle")).await();
      assertTrue(idle.assertExit(0).err().contains("1 of java.lang.StringBuilder"), idle::toString);
      assertTrue(idle.err().contains("scifs heap unlock"), idle::toString);

      Job.run(jdk, Job.scifs(), "heap", "unlock", heap).assertExit(0);
      Job.run(jdk, Job.scifs(), "heap", "check", heap).assertExit(0);
      Job.Result next =
          cluster.launch(jdk, 0, options, Job.program(Abandonment.class, "read")).await();
      assertEquals("text\n", next.assertExit(0).out());
      assertFalse(next.err().contains("scifs heap unlock"), next::toString);
    }
  }

  @Rotating
  @Test
  void collectionsOfOneJvmExceedItsHeap() throws Exception {
    List<String> program = Job.program(HeapUse.class, "manyObjects");
    Job.Result plain = Job.plain(Jdk.oldest(), "-Xmx512m", program).assertExit(0);
    Job.Result result = Job.distributed(Jdk.oldest(), 1, "-Xmx64m", program).assertMatches(plain);
    assertTrue(result.err().contains("is short of memory"), result::toString);
  }

  @Rotating
  @Test
  void liveDataExceedsOneJvmAndOneNode(@TempDir Path directory) throws Exception {
    Jdk jdk = Jdk.oldest();
    List<String> program = Job.program(HeapUse.class, "liveData");
    Job.Result plain = Job.plain(jdk, "-Xmx512m", program).assertExit(0);
    try (DevCluster cluster = new DevCluster(directory, 3, "160M")) {
      List<Job> ranks = new ArrayList<>();
      for (int rank = 0; rank < 3; rank++) {
        ranks.add(cluster.launchRank(jdk, rank, 3, "--heap", "320M", "-Xmx48m", program));
      }
      Job.Result result = ranks.get(0).await().assertMatches(plain);
      assertEquals(3, result.processes("threads"), result::toString);
      for (Job rank : ranks) {
        rank.await().assertExit(0);
      }
    }
  }
}
