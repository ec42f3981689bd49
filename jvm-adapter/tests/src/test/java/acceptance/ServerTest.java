package acceptance;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.File;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import org.junit.jupiter.api.Test;

/** Servers answer other processes at the address of the first machine, each on its own port. */
class ServerTest {
  private static final int CONNECTIONS = 100_000;
  private static final int CONNECTIONS_WHEN_SPREAD = 2_000;
  private static final int CONCURRENCY = 16;
  private static final int ROUNDS_MIN = Job.FULL ? 9 : 3;
  private static final int ROUNDS_MAX = 18;
  private static final int ROUND_SECONDS = 10;
  private static final int CLOSING_SECONDS_MAX = 160;

  /** A JVM opens a few files on first use, such as the sources of random numbers. */
  private static final int LATE_DESCRIPTORS = 8;

  /** A round that is too short for any answer is repeated, unless the machine should be idle. */
  private static final int ROUND_SECONDS_MAX = Job.FULL ? ROUND_SECONDS : 16 * ROUND_SECONDS;

  /** Prints the process that has answered, and then the answer. */
  private static final String QUERY =
      """
      import urllib.request
      response = urllib.request.urlopen("http://127.0.0.1:8080/?lazy+arrays")
      print(response.headers["Process"], response.read().decode(), sep="\\n")
      """;

  @Test
  void searchExampleAnswersOnThreeMachines() throws Exception {
    Machines machines = Machines.get();
    List<?> program = List.of("-jar", "/mnt/search.jar", "/mnt/docs", "index", 8080);
    for (Jdk jdk : Jdk.allOr(0)) {
      try (Machines.Ranks job =
          machines.launch(jdk, 3, "--cache", "index", Machines.SHORT_RUN, program)) {
        job.first().awaitOutput("serving");
        Set<String> processes = new HashSet<>();
        Set<String> answers = new HashSet<>();
        // Each of the first requests starts a thread.
        for (int i = 0; i < 6; i++) {
          String response = machines.run(0, jdk, "python3", "-c", QUERY).assertExit(0).out();
          processes.add(response.substring(0, response.indexOf('\n')));
          answers.add(response.substring(response.indexOf('\n')));
        }
        assertEquals(3, processes.size(), processes::toString);
        assertEquals(1, answers.size(), answers::toString);
        assertTrue(answers.iterator().next().contains("/java.md]"), answers::toString);
      }
    }
  }

  /** Jetty's own locks and queues then move for every request, which limits the count. */
  @Test
  void jettyServesWithItsWholePoolSpread() throws Exception {
    serve(8081, List.of(), CONNECTIONS_WHEN_SPREAD);
  }

  /** The one remote thread is among those that the load starts, so it is an ordinary worker. */
  @Test
  void jettyServesManyConnectionsWithoutErrorsOrGrowth() throws Exception {
    serve(8082, List.of("--place", "jetty-10=1", "--place", "jetty-*=0"), CONNECTIONS);
  }

  /**
   * A leak in the shared heap exhausts it. A JVM also keeps garbage until that heap is collected,
   * so the test asks for a collection before it measures. It does so only twice, because the server
   * has to get by with the collections that happen on their own.
   */
  private static void serve(int port, List<String> placement, int connections) throws Exception {
    Jdk jdk = Jdk.oldest();
    List<?> program = List.of("-cp", Machines.LIBRARIES, "applications.JettySessions", port);
    try (Machines.Ranks job = Machines.get().launch(jdk, 2, "--heap", "64M", placement, program)) {
      job.first().awaitOutput("listening");
      // The first request loads many classes, which can take longer than a round of the load.
      get(port, "/visits");
      List<Integer> idleDescriptors = new ArrayList<>();
      for (Job launcher : job.launchers()) {
        idleDescriptors.add(countDescriptors(launcher));
      }
      int wanted = Job.FULL ? connections : connections / 100;
      int served = 0;
      List<Long> early = null;
      for (int rounds = 0; served < wanted || needsRound(job, rounds); rounds++) {
        served += load(job, port, ROUND_SECONDS);
        System.out.println(served + " connections");
        // Only a full run has enough connections to tell a leak from the warm-up.
        if (Job.FULL && early == null && served >= wanted / 4) {
          early = liveBytes(job, port);
        }
      }
      for (int rank = 0; rank < 2; rank++) {
        awaitDescriptors(job.launchers().get(rank), idleDescriptors.get(rank) + LATE_DESCRIPTORS);
      }
      Job.Result result = job.first().soFar();
      assertEquals(2, result.processes("work"), result::toString);
      String expected = "pid .*|scifs: rank 1 has forwarded .*|scifs: the job is slowed down .*";
      assertTrue(result.err().lines().allMatch(line -> line.matches(expected)), result::toString);
      if (Job.FULL) {
        List<Long> late = liveBytes(job, port);
        for (int rank = 0; rank < 2; rank++) {
          // This allows for threads and caches, but not for one object per connection.
          assertTrue(late.get(rank) < early.get(rank) + 64L * CONNECTIONS, early + " to " + late);
        }
      }
    }
  }

  private static void get(int port, String path) throws Exception {
    String script = "import urllib.request as http; http.urlopen('http://127.0.0.1:%s%s')";
    Machines.get()
        .run(0, Jdk.oldest(), "python3", "-c", script.formatted(port, path))
        .assertExit(0);
  }

  /** Collects the garbage of the job, and returns the size of what remains in each JVM. */
  private static List<Long> liveBytes(Machines.Ranks job, int port) throws Exception {
    get(port, "/collection");
    Jdk jdk = Jdk.oldest();
    List<Long> sizes = new ArrayList<>();
    for (int rank = 0; rank < job.launchers().size(); rank++) {
      long pid = job.launchers().get(rank).jvm().pid();
      Job.Result histogram =
          Machines.get().run(rank, jdk, jdk.tool("jcmd"), pid, "GC.class_histogram").assertExit(0);
      String[] words = histogram.out().strip().split("\\s+");
      sizes.add(Long.parseLong(words[words.length - 1]));
    }
    System.out.println("live bytes: " + sizes);
    return sizes;
  }

  private static int countDescriptors(Job launcher) throws Exception {
    return new File("/proc/" + launcher.jvm().pid() + "/fd").list().length;
  }

  /** When wrk ends, Jetty may still have to answer and close two connections per client. */
  private static void awaitDescriptors(Job launcher, int limit) throws Exception {
    for (int i = 0; i < CLOSING_SECONDS_MAX && countDescriptors(launcher) > limit; i++) {
      Thread.sleep(1000);
    }
    int open = countDescriptors(launcher);
    assertTrue(open <= limit, open + " descriptors stay open instead of at most " + limit);
  }

  /** A thread on rank 1 has to fetch much of Jetty before it reaches its first request. */
  private static boolean needsRound(Machines.Ranks job, int rounds) throws Exception {
    return rounds < ROUNDS_MIN || rounds < ROUNDS_MAX && job.first().soFar().processes("work") < 2;
  }

  /** Runs wrk on a third machine, and returns the number of connections that were served. */
  private static int load(Machines.Ranks job, int port, int seconds) throws Exception {
    List<?> options =
        List.of(
            "-t1", "-c" + CONCURRENCY, "-d" + seconds, "--timeout=60s", "-s/mnt/connections.lua");
    Job.Result wrk =
        Machines.get().run(2, Jdk.oldest(), "wrk", options, "http://10.77.0.1:" + port + "/visits");
    String[] counts = wrk.assertExit(0).out().split("result ")[1].strip().split(" ");
    int served = Integer.parseInt(counts[0]);
    int failed = Integer.parseInt(counts[1]);
    int sessions = Integer.parseInt(counts[2]);
    if (served == 0 && failed == 0 && seconds < ROUND_SECONDS_MAX) {
      return load(job, port, 2 * seconds);
    }
    // Only the requests that were sent before the first response may lack a session.
    boolean isCorrect = served > 0 && failed == 0 && sessions <= CONCURRENCY;
    assertTrue(isCorrect, () -> wrk + "\n" + job.first().soFar());
    return served;
  }
}
