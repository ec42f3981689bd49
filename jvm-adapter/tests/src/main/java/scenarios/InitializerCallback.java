package scenarios;

import java.util.concurrent.Callable;
import programs.Suite;
import scifs.Cluster;

/** An initializer waits for a call on rank 0 that uses its class, as native code may. */
public final class InitializerCallback {
  private static final class Driver {
    static int version = load();

    private static int load() {
      try {
        return Cluster.callAt(0, new Callback());
      } catch (Exception e) {
        throw new IllegalStateException(e);
      }
    }
  }

  private static final class Callback implements Callable<Integer> {
    @Override
    public Integer call() {
      return Driver.version + 1;
    }
  }

  public static void main(String[] args) {
    System.out.println(Suite.compute(() -> Driver.version));
  }
}
