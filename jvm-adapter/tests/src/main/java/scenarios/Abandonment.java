package scenarios;

import scifs.Cluster;

/**
 * Locks three objects of a heap file. With the argument {@code halt} it never unlocks them, and
 * with {@code idle} it leaves them alone.
 */
public final class Abandonment {
  private record Data(StringBuilder text, int[] numbers) {}

  public static void main(String[] args) {
    if (args[0].equals("idle")) {
      return;
    }
    if (args[0].equals("halt")) {
      Cluster.bind("data", new Data(new StringBuilder("text"), new int[1]));
    }
    Data data = Cluster.lookup("data", Data.class);
    synchronized (data) {
      synchronized (data.text()) {
        synchronized (data.numbers()) {
          System.out.println(data.text());
          if (args[0].equals("halt")) {
            Runtime.getRuntime().halt(0);
          }
        }
      }
    }
  }
}
