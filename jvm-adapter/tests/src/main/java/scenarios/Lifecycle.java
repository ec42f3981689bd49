package scenarios;

import static java.nio.charset.StandardCharsets.UTF_8;
import static programs.Suite.compute;
import static programs.Suite.parallel;
import static programs.Suite.remotely;
import static programs.Suite.reportPid;
import static programs.Suite.spawn;
import static programs.Suite.start;
import static programs.Suite.thread;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.stream.IntStream;
import programs.Suite;

/** Ways to end a job and to use its standard streams. The argument selects one. */
public final class Lifecycle {
  private static int turn;

  public static void main(String[] args) throws Exception {
    reportPid("threads");
    switch (args[0]) {
      case "remoteExit" -> remoteExit();
      case "uncaughtInMain" -> uncaughtInMain();
      case "uncaughtInThread" -> uncaughtInThread();
      case "threadsOutliveMain" -> threadsOutliveMain();
      case "standardStreams" -> standardStreams();
      default -> throw new IllegalArgumentException(args[0]);
    }
  }

  private static void remoteExit() throws Exception {
    int[] state = {1};
    Runtime.getRuntime()
        .addShutdownHook(new Thread(() -> System.out.println("hook sees " + state[0])));
    spawn(() -> Thread.sleep(Long.MAX_VALUE));
    remotely(() -> {
      state[0] = 2;
      System.out.print("exiting; ");
      System.exit(42);
    });
    System.out.println("FAILED: exit returned");
  }

  private static void uncaughtInMain() {
    outliveCaller(() -> System.out.println("still running"));
    throw new IllegalStateException("thrown by main");
  }

  private static void uncaughtInThread() throws Exception {
    start(
            new Thread(
                () -> {
                  reportPid("threads");
                  throw new IllegalStateException("thrown by worker");
                },
                "worker"))
        .join();
    System.out.println("main continues");
  }

  /**
   * The job waits for a chain of non-daemon threads, but not for the daemons, and then runs hooks.
   */
  private static void threadsOutliveMain() {
    Thread removed = new Thread(() -> System.out.println("FAILED: removed hook ran"));
    Runtime.getRuntime().addShutdownHook(removed);
    remotely(() -> {
      System.out.println("removed " + Runtime.getRuntime().removeShutdownHook(removed));
      Runtime.getRuntime()
          .addShutdownHook(new Thread(() -> System.out.println("hook sees " + turn)));
    });
    for (int i = 0; i < 2; i++) {
      Thread daemon = thread(() -> Thread.sleep(Long.MAX_VALUE));
      daemon.setDaemon(true);
      daemon.start();
    }
    outliveCaller(
        () -> outliveCaller(() -> outliveCaller(() -> System.out.println("last " + ++turn))));
  }

  private static void outliveCaller(Suite.Action action) {
    reportPid("threads");
    Thread caller = Thread.currentThread();
    spawn(() -> {
      caller.join();
      Thread.sleep(100);
      action.run();
    });
  }

  private static void standardStreams() throws Exception {
    System.out.println("main read " + System.in.read());
    System.out.println(compute(() -> new String(System.in.readNBytes(5), UTF_8)));
    System.out.println("main read " + System.in.read());
    remotely(() ->
        new BufferedReader(new InputStreamReader(System.in, UTF_8))
            .lines()
            .forEach(System.out::println));
    Object lock = new Object();
    parallel(
        4,
        id -> {
          for (int i = id; i < 120; i += 4) {
            synchronized (lock) {
              while (turn != i) {
                lock.wait();
              }
              System.out.print(turn++ + (i % 7 == 6 ? "\n" : " "));
              lock.notifyAll();
            }
          }
        });
    remotely(() -> System.out.println("x".repeat(200_000)));
    parallel(
        4, id -> IntStream.range(0, 50).forEach(i -> System.out.println("lines are not torn")));
  }
}
