package scenarios;

import programs.Suite;
import scifs.Cluster;

/** Tries to stop a thread in each JVM while it waits for a shared monitor. */
public final class Stopping {
  private Stopping() {}

  @SuppressWarnings({"deprecation", "removal"})
  public static void main(String[] args) throws InterruptedException {
    for (int node = 0; node < Cluster.size(); node++) {
      Thread thread = new Thread(Stopping::enter);
      synchronized (Stopping.class) {
        Cluster.startAt(thread, node);
        Suite.until(() -> thread.getState() == Thread.State.BLOCKED);
        System.out.println(Suite.thrown(thread::stop));
      }
      thread.join();
    }
  }

  private static synchronized void enter() {
    System.out.println("entered");
  }
}
