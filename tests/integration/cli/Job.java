import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;

/** The program that the tests of {@code scifs java} run. The first argument selects what it does. */
public final class Job {
  private static final int ROUNDS = 200;

  private static final Turns TURNS = new Turns();
  private static final double[] SUMS = new double[10_000];
  private static final List<long[]> PARTS = new ArrayList<>();
  private static long total;

  /** Lets two threads alternate. */
  private static final class Turns {
    int next;
  }

  private Job() {}

  public static void main(String[] args) throws InterruptedException, IOException {
    switch (args[0]) {
      case "count" -> System.out.println(countProcesses() + " processes");
      case "echo" -> {
        System.out.println(List.of(args) + " " + System.getProperty("given") + " " + readLine());
        System.exit(7);
      }
      case "wait" -> {
        Runtime.getRuntime().addShutdownHook(new Thread(Job::shutDown));
        countProcesses();
        System.out.println("ready");
        readLine();
      }
      case "contend" -> {
        Thread other = new Thread(() -> contend(1));
        other.start();
        contend(0);
        other.join();
        System.out.println("ready");
        readLine();
      }
      case "fill" -> {
        List<long[]> arrays = new ArrayList<>();
        Thread thread = new Thread(() -> fill(arrays));
        thread.start();
        thread.join();
      }
      case "outgrow" -> System.out.println(outgrow(Integer.parseInt(args[1])) + " wrong");
      default -> throw new IllegalArgumentException(args[0]);
    }
  }

  /** Returns the number of processes in which four threads ran. */
  private static long countProcesses() throws InterruptedException {
    long[] pids = new long[4];
    for (int i = 0; i < pids.length; i++) {
      int index = i;
      Thread thread = new Thread(() -> pids[index] = ProcessHandle.current().pid());
      thread.start();
      thread.join();
    }
    return Arrays.stream(pids).distinct().count();
  }

  /** Writes a field, a static field and ten elements in turn with another thread. */
  private static void contend(int me) {
    synchronized (TURNS) {
      for (int round = 0; round < ROUNDS; round++) {
        while (TURNS.next != me) {
          try {
            TURNS.wait();
          } catch (InterruptedException e) {
            throw new AssertionError(e);
          }
        }
        total++;
        Arrays.fill(SUMS, 10 * me, 10 * me + 10, Math.sqrt(total));
        TURNS.next = 1 - me;
        TURNS.notify();
      }
    }
  }

  private static void shutDown() {
    try {
      System.out.println("hook saw " + countProcesses() + " processes");
    } catch (InterruptedException e) {
      throw new AssertionError(e);
    }
  }

  private static void fill(List<long[]> arrays) {
    try {
      while (true) {
        long[] array = new long[1 << 17];
        Arrays.fill(array, 1);
        arrays.add(array);
      }
    } catch (OutOfMemoryError e) {
      arrays.clear();
      System.out.println("out of memory");
    }
  }

  /** Stores arrays that are too small to be paged, and counts the elements that come back wrong. */
  private static long outgrow(int mebibytes) {
    for (int number = 0; number < 4 * mebibytes; number++) {
      long[] part = new long[1 << 15];
      Arrays.fill(part, number);
      PARTS.add(part);
    }
    long wrong = 0;
    for (int number = 0; number < PARTS.size(); number++) {
      for (long value : PARTS.get(number)) {
        wrong += value == number ? 0 : 1;
      }
    }
    return wrong;
  }

  private static String readLine() throws IOException {
    return new BufferedReader(new InputStreamReader(System.in)).readLine();
  }
}
