import java.io.Serializable;
import java.util.Arrays;
import scifs.Cluster;

/** Writes or prints the objects in the recorded Java heaps. Its fields must never change. */
public final class Stock implements Serializable {
  private static final long serialVersionUID = 1;

  private String name = "apples";
  private long total = 42;
  private int[] small = {1, 2, 3};
  private double[] large = new double[20_000];
  private Stock[] related = {this};

  public static void main(String[] args) {
    if (args[0].equals("write")) {
      Stock stock = new Stock();
      stock.large[19_999] = 0.5;
      Cluster.bind("stock", stock);
    } else {
      System.out.println(Cluster.lookup("stock", Stock.class).related[0].describe());
    }
  }

  private synchronized String describe() {
    return name + " " + total + " " + Arrays.toString(small) + " " + large[19_999];
  }
}
