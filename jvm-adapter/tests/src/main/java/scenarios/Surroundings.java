package scenarios;

import static programs.Suite.compute;
import static programs.Suite.print;
import static programs.Suite.remotely;

import java.io.File;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.nio.charset.Charset;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.ZoneId;
import java.util.Locale;
import java.util.TreeMap;
import programs.Suite;

/** Threads on any machine have the environment, the files and the address of the first. */
public final class Surroundings {
  private Surroundings() {}

  public static void main(String[] args) throws Exception {
    Suite.run(Surroundings.class, args);
  }

  public static void charsets() {
    remotely(() -> print(Charset.defaultCharset(), "caf\u00e9", "\u00e9".getBytes()));
  }

  public static void commandLine() {
    remotely(() -> print(System.getProperty("given"), System.getProperty("unwanted")));
  }

  public static void directories() {
    remotely(() -> print(System.getProperty("user.dir"), System.getProperty("user.home")));
    remotely(() -> print(new File("a").getAbsolutePath(), Path.of("b").toAbsolutePath()));
  }

  public static void environment() {
    remotely(() -> print(new TreeMap<>(System.getenv())));
  }

  public static void listeningPort() throws Exception {
    try (ServerSocket server = compute(() -> new ServerSocket(0));
        Socket client = new Socket(InetAddress.getLoopbackAddress(), server.getLocalPort())) {
      remotely(() -> {
        try (Socket accepted = server.accept()) {
          accepted.getOutputStream().write(42);
        }
      });
      print(client.getInputStream().read());
    }
  }

  public static void localeAndTimeZone() {
    remotely(() -> print(Locale.getDefault(), String.format("%.1f", 0.5), ZoneId.systemDefault()));
  }

  public static void pathOfADescriptor() {
    remotely(() -> print(Files.readAllLines(Path.of("/dev/stdin"))));
  }

  public static void temporaryFile() throws Exception {
    Path file = compute(() -> Files.writeString(Files.createTempFile("test", null), "text"));
    print(file.getParent(), Files.readString(file));
    Files.delete(file);
  }

  /** Each machine has its name in this file. */
  public static void whichMachine() {
    print(compute(() -> Files.readString(Path.of("/mnt/machine/name")).strip()));
  }
}
