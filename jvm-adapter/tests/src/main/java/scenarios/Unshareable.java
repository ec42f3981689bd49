package scenarios;

import static programs.Suite.compute;
import static programs.Suite.failure;
import static programs.Suite.print;

import java.io.RandomAccessFile;
import java.nio.ByteBuffer;
import java.nio.channels.FileChannel;
import java.nio.file.Files;
import java.nio.file.Path;
import programs.Suite;

/** Objects that are tied to one process and reachable from shared objects. */
public final class Unshareable {
  public static void main(String[] args) throws Exception {
    Suite.run(Unshareable.class, args);
  }

  static class Session {
    ByteBuffer journal;
  }

  public static void writableMapping() throws Exception {
    Path path = Files.createTempFile("scifs", null);
    Session session = new Session();
    try (RandomAccessFile file = new RandomAccessFile(path.toFile(), "rw")) {
      session.journal = file.getChannel().map(FileChannel.MapMode.READ_WRITE, 0, 1);
      print("elsewhere", compute(() -> refusal(() -> session.journal.put(0, (byte) 1))));
      session.journal.put(0, (byte) 2);
      print("at home", file.read());
    }
    Files.delete(path);
  }

  private static String refusal(Suite.Action use) {
    return failure(use) instanceof RuntimeException e
        ? "refused: " + e.getMessage()
        : "not refused";
  }
}
