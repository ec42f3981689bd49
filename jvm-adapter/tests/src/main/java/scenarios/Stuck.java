package scenarios;

import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import programs.Suite;

/** Jobs that run until they are ended. Each case prints {@code ready}. */
public final class Stuck {
  private Stuck() {}

  public static void main(String[] args) throws Exception {
    Suite.run(Stuck.class, args);
  }

  /** The other thread's write cannot finish, because nobody reads more than its first byte. */
  public static void inAForwardedCall() throws Exception {
    try (ServerSocket server = new ServerSocket(0);
        Socket client = new Socket(InetAddress.getLoopbackAddress(), server.getLocalPort());
        Socket accepted = server.accept()) {
      Thread writer = Suite.spawn(() -> client.getOutputStream().write(new byte[32 << 20]));
      accepted.getInputStream().read();
      System.out.println("ready");
      writer.join();
    }
  }

  public static void ticking() throws Exception {
    Thread ticker =
        Suite.thread(() -> {
          System.out.println("ready");
          while (true) {
            tick(42);
          }
        });
    ticker.setName("ticker");
    Suite.start(ticker).join();
  }

  private static void tick(int millis) throws InterruptedException {
    Thread.sleep(millis);
  }
}
