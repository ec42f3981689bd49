package scenarios;

import static programs.Suite.compute;
import static programs.Suite.failure;
import static programs.Suite.print;
import static programs.Suite.remotely;
import static programs.Suite.spawn;

import java.io.FileOutputStream;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.concurrent.CyclicBarrier;
import programs.Suite;

/** Objects that are tied to one process and reachable from shared objects. */
public final class Unshareable {
  public static void main(String[] args) throws Exception {
    Suite.run(Unshareable.class, args);
  }

  static class Session {
    Socket connection;
    FileOutputStream journal;
    int requests;
  }

  public static void socket() throws Exception {
    Session session = new Session();
    try (ServerSocket server = new ServerSocket(0, 1, InetAddress.getLoopbackAddress());
        Socket client = new Socket(server.getInetAddress(), server.getLocalPort());
        Socket peer = server.accept()) {
      session.connection = client;
      remotely(() -> session.requests++);
      print(
          "elsewhere", compute(() -> refusal(() -> session.connection.getOutputStream().write(1))));
      session.connection.getOutputStream().write(2);
      print(
          "at home", peer.getInputStream().read(), session.requests, session.connection == client);
    }
  }

  public static void file() throws Exception {
    Path path = Files.createTempFile("scifs", null);
    String name = path.toString();
    Session session = new Session();
    CyclicBarrier step = new CyclicBarrier(2);
    Thread owner =
        spawn(
            () -> {
              session.journal = new FileOutputStream(name);
              step.await();
              step.await();
              session.journal.write(2);
              session.journal.close();
            });
    step.await();
    print("elsewhere", refusal(() -> session.journal.write(1)));
    step.await();
    owner.join();
    print("at home", Files.readAllBytes(path));
    Files.delete(path);
  }

  private static String refusal(Suite.Action use) {
    return failure(use) instanceof RuntimeException e
        ? "refused: " + e.getMessage()
        : "not refused";
  }
}
