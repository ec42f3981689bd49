import java.nio.ByteBuffer;
import scifs.Cluster;

/**
 * Takes a checkpoint while one thread holds a monitor and another waits on one, and then fails. The
 * restarted job uses both monitors, and a direct buffer.
 */
public final class Leftovers {
  private final Object held = new Object();
  private final ByteBuffer buffer = ByteBuffer.allocateDirect(64);
  private volatile boolean isHeld;
  private boolean isWaiting;
  private boolean isNotified;

  private Leftovers() {}

  public static void main(String[] args) throws InterruptedException {
    Leftovers state = Cluster.bindIfAbsent("state", new Leftovers());
    if (!state.isHeld) {
      state.buffer.putLong(8, 42);
      new Thread(state::hold).start();
      state.startWaiter();
      while (!state.isHeld) {
        Thread.sleep(1);
      }
      System.out.println("saving");
      Cluster.checkpoint();
      System.out.println("failing");
      System.exit(3);
    }
    synchronized (state.held) {
      System.out.println("entered");
    }
    Thread waiter = state.startWaiter();
    synchronized (state) {
      state.isNotified = true;
      state.notify();
    }
    waiter.join();
    System.out.println(state.buffer.getLong(8));
  }

  private void hold() {
    synchronized (held) {
      isHeld = true;
      while (true) {
        java.util.concurrent.locks.LockSupport.park();
      }
    }
  }

  private Thread startWaiter() throws InterruptedException {
    synchronized (this) {
      isWaiting = false;
    }
    Thread waiter = new Thread(this::await);
    waiter.start();
    while (!isWaiting()) {
      Thread.sleep(1);
    }
    return waiter;
  }

  private synchronized boolean isWaiting() {
    return isWaiting;
  }

  private synchronized void await() {
    isWaiting = true;
    try {
      while (!isNotified) {
        wait();
      }
    } catch (InterruptedException e) {
      throw new IllegalStateException(e);
    }
  }
}
