import java.io.IOException;
import java.util.Arrays;

/** Has a thread on each JVM count under a monitor until the standard input ends. */
public final class Steady {
  private static final int THREADS = 3;
  private static final long[] OWN = new long[THREADS];
  private static long counter;
  private static volatile boolean isOver;

  private Steady() {}

  public static void main(String[] args) throws IOException, InterruptedException {
    Thread[] threads = new Thread[THREADS];
    for (int index = 0; index < THREADS; index++) {
      int own = index;
      threads[index] = new Thread(() -> count(own));
      threads[index].start();
    }
    synchronized (OWN) {
      while (Arrays.stream(OWN).anyMatch(count -> count == 0)) {
        OWN.wait();
      }
    }
    System.out.println("ready");
    System.in.readAllBytes();
    isOver = true;
    for (Thread thread : threads) {
      thread.join();
    }
    System.out.println(Arrays.stream(OWN).sum() == counter ? "right" : "wrong");
  }

  private static void count(int own) {
    while (!isOver) {
      synchronized (OWN) {
        counter++;
        OWN[own]++;
        OWN.notifyAll();
      }
      try {
        Thread.sleep(20);
      } catch (InterruptedException e) {
        throw new AssertionError(e);
      }
    }
  }
}
