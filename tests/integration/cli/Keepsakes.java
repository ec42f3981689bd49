import java.nio.ByteBuffer;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.SynchronousQueue;
import scifs.Cluster;

/** Keeps what compaction could break: identity hashes, symbols, a direct buffer and waiters. */
public final class Keepsakes {
  private final Map<Object, int[]> byIdentity = new HashMap<>();
  private final ByteBuffer buffer = ByteBuffer.allocateDirect(64).putLong(8, 42);
  private final SynchronousQueue<String> queue = new SynchronousQueue<>();
  private Object interned = "interned";

  private Keepsakes() {}

  public static void main(String[] args) throws InterruptedException {
    Keepsakes kept = Cluster.bindIfAbsent("keepsakes", new Keepsakes());
    if (args[0].equals("fill")) {
      for (int i = 0; i < 5000; i++) {
        kept.byIdentity.put(new Object(), new int[] {i});
      }
      kept.byIdentity.values().removeIf(value -> value[0] % 10 != 0);
      kept.leaveWaiting(() -> kept.queue.take());
      kept.leaveWaiting(kept::await);
    } else {
      kept.queue.offer("to a thread of the first run");
      synchronized (kept) {
        kept.notifyAll();
      }
    }
    long found = kept.byIdentity.keySet().stream().filter(kept.byIdentity::containsKey).count();
    System.out.println(found + " " + kept.buffer.getLong(8) + " " + (kept.interned == "interned"));
  }

  private interface Wait {
    void run() throws InterruptedException;
  }

  private synchronized void await() throws InterruptedException {
    wait();
  }

  private void leaveWaiting(Wait wait) throws InterruptedException {
    Thread thread =
        new Thread(
            () -> {
              try {
                wait.run();
              } catch (InterruptedException e) {
                throw new AssertionError(e);
              }
            });
    thread.setDaemon(true);
    thread.start();
    while (thread.getState() != Thread.State.WAITING) {
      Thread.sleep(10);
    }
  }
}
