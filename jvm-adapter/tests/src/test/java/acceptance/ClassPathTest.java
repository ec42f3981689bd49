package acceptance;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.spi.ToolProvider;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.FieldSource;

/** Only rank 0 needs the application's files. The other rank gets paths that do not exist. */
@Rotating
class ClassPathTest {
  private static final String MAIN =
      """
      package app;

      public class Main {
        public static class Service implements Runnable {
          public void run() { System.out.println("served"); }
        }

        public static void main(String[] args) throws Exception {
          long home = ProcessHandle.current().pid();
          Thread thread = new Thread(() -> {
            try (java.io.InputStream in = Main.class.getResourceAsStream("greeting.txt")) {
              System.out.println(ProcessHandle.current().pid() != home);
              System.out.println(new String(in.readAllBytes()));
              java.util.ServiceLoader.load(Runnable.class).forEach(Runnable::run);
              System.out.println(String.class.getDeclaredField("value").trySetAccessible());
              if (Runtime.version().feature() >= 22 && !Main.class.getModule().isNamed()) {
                var isEnabled = Module.class.getMethod("isNativeAccessEnabled");
                if (!(boolean) isEnabled.invoke(Main.class.getModule())) {
                  System.out.println("no native access");
                }
              }
            } catch (Exception e) {
              throw new IllegalStateException(e);
            }
          });
          thread.start();
          thread.join();
        }
      }
      """;

  private static final String OUTPUT = "true\nhello\nserved\ntrue\n";

  @TempDir Path directory;

  private Path write(String name, String contents) throws IOException {
    Path file = directory.resolve(name);
    Files.createDirectories(file.getParent());
    return Files.writeString(file, contents);
  }

  private static void runTool(String name, Object... arguments) {
    String[] words = new String[arguments.length];
    for (int i = 0; i < words.length; i++) {
      words[i] = arguments[i].toString();
    }
    assertEquals(0, ToolProvider.findFirst(name).orElseThrow().run(System.out, System.err, words));
  }

  private String run(Jdk jdk, Object[] first, Object[] second) throws Exception {
    try (DevCluster cluster = new DevCluster(directory.resolve("cluster"), 2, "256M")) {
      Job rank0 = cluster.launchRank(jdk, 0, 2, first);
      Job rank1 = cluster.launchRank(jdk, 1, 2, second);
      Job.Result result = rank0.await();
      rank1.await();
      return result.assertExit(0).out();
    }
  }

  @ParameterizedTest
  @FieldSource("acceptance.Jdk#ALL")
  void aJarIsReadOnlyByRankZero(Jdk jdk) throws Exception {
    Path classes = directory.resolve("classes");
    runTool("javac", "--release", "17", "-d", classes, write("Main.java", MAIN));
    write("classes/app/greeting.txt", "hello");
    write("extra/META-INF/services/java.lang.Runnable", "app.Main$Service");
    Path manifest =
        write(
            "manifest",
            "Class-Path: extra/\nAdd-Opens: java.base/java.lang\nEnable-Native-Access: ALL-UNNAMED\n");
    Path jar = directory.resolve("app.jar");
    runTool("jar", "-c", "-f", jar, "-e", "app.Main", "-m", manifest, "-C", classes, ".");
    assertEquals(
        OUTPUT,
        run(
            jdk,
            new Object[] {"-jar", jar},
            new Object[] {"-jar", directory.resolve("absent.jar")}));
  }

  @ParameterizedTest
  @FieldSource("acceptance.Jdk#ALL")
  void theModulePathIsReadOnlyByRankZero(Jdk jdk) throws Exception {
    Path module = directory.resolve("app");
    String descriptor = "module app { uses Runnable; provides Runnable with app.Main.Service; }";
    Path[] sources = {write("module-info.java", descriptor), write("Main.java", MAIN)};
    runTool("javac", "--release", "17", "-d", module, sources[0], sources[1]);
    write("app/app/greeting.txt", "hello");
    String opens = "--add-opens=java.base/java.lang=app";
    assertEquals(
        OUTPUT,
        run(
            jdk,
            new Object[] {opens, "-p", module, "-m", "app/app.Main"},
            new Object[] {opens, "-p", directory.resolve("absent"), "-m", "app/app.Main"}));
  }

  /** Rank 0 has no agent at all, which stands for one that starts later than that of rank 1. */
  @Test
  void anAgentAndTheBootClassPathWorkOnAnotherRank() throws Exception {
    String counter = "public class Counter { public static int count; }";
    runTool("javac", "-d", directory.resolve("boot"), write("Counter.java", counter));
    String agent =
        "public class Agent { public static void premain(String s) { Counter.count++; } }";
    String main =
        """
        public class Main {
          public static void main(String[] args) throws Exception {
            Thread thread = new Thread(() -> Counter.count++);
            thread.start();
            thread.join();
            System.out.println(Counter.count);
          }
        }
        """;
    Path boot = directory.resolve("boot");
    Path classes = directory.resolve("classes");
    runTool("javac", "-cp", boot, "-d", directory.resolve("agent"), write("Agent.java", agent));
    runTool("javac", "-cp", boot, "-d", classes, write("Main.java", main));
    Path jar = directory.resolve("agent.jar");
    Path manifest = write("manifest", "Premain-Class: Agent\n");
    runTool("jar", "-c", "-f", jar, "-m", manifest, "-C", directory.resolve("agent"), ".");
    String append = "-Xbootclasspath/a:" + boot;
    Object[] first = {append, "-cp", classes, "Main"};
    Object[] second = {append, "-javaagent:" + jar, "Main"};
    assertEquals("2\n", run(Jdk.newest(), first, second));
  }
}
