import java.util.stream.IntStream;
import scifs.Cluster;

/**
 * Spreads heat over a square plate, and carries on from its last checkpoint when a JVM or a node
 * fails. The arguments are the size, the number of steps, and the steps between two checkpoints.
 *
 * <pre>
 * javac -cp scifs-api.jar Heat.java
 * scifs java --nodes 3 --state job --hold-output -cp .:scifs-api.jar Heat 512 1000 100
 * </pre>
 *
 * <p>A restarted job begins in {@code main}, so all that it must remember is in one named object.
 */
public final class Heat {
  private final int size;

  /** Each step reads one plate and writes the other. */
  private final double[][] plates;

  private int step;

  private Heat(int size) {
    this.size = size;
    plates = new double[2][size * size];
  }

  public static void main(String[] args) {
    int steps = Integer.parseInt(args[1]);
    int interval = Integer.parseInt(args[2]);
    Heat heat = Cluster.lookup("heat", Heat.class);
    if (heat == null) {
      heat = new Heat(Integer.parseInt(args[0]));
      Cluster.bind("heat", heat);
    }
    while (heat.step < steps) {
      heat.advance();
      if (heat.step % interval == 0) {
        System.out.println("step " + heat.step + ": heat " + heat.total());
        Cluster.checkpoint();
      }
    }
    System.out.println("result: " + heat.total());
  }

  private void advance() {
    double[] from = plates[step % 2];
    double[] to = plates[(step + 1) % 2];
    int parts = Cluster.size();
    IntStream.range(0, parts).parallel().forEach(part -> relax(from, to, part, parts));
    step++;
  }

  /** Computes some rows. The left edge is hot, and the others are cold. */
  private void relax(double[] from, double[] to, int part, int parts) {
    int end = 1 + (size - 2) * (part + 1) / parts;
    for (int row = 1 + (size - 2) * part / parts; row < end; row++) {
      to[row * size] = 100;
      for (int at = row * size + 1; at < (row + 1) * size - 1; at++) {
        to[at] = (from[at - size] + from[at - 1] + from[at + 1] + from[at + size]) / 4;
      }
    }
  }

  private double total() {
    double sum = 0;
    for (double cell : plates[step % 2]) {
      sum += cell;
    }
    return sum;
  }
}
