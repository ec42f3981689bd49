package scenarios;

import java.util.concurrent.Callable;
import programs.Suite;
import scifs.Cluster;

/**
 * An initializer waits for a call on rank 0 that uses its class, as native code may. The call
 * passes through the last rank, which is the initializer's own if there are only two.
 */
public final class InitializerCallback {
  private static final class Driver {
    static int version = load();

    private static int load() {
      try {
        return Cluster.callAt(Cluster.size() - 1, new Relay());
      } catch (Exception e) {
        throw new IllegalStateException(e);
      }
    }
  }

  private static final class Relay implements Callable<Integer> {
    @Override
    public Integer call() throws Exception {
      return Cluster.callAt(0, new Callback());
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
