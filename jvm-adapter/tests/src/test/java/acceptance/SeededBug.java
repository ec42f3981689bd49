package acceptance;

import static org.junit.jupiter.api.Assertions.assertTrue;

import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;

/**
 * A change to one source file of the agent, and the test in {@code litmus/} that must notice it.
 */
record SeededBug(String test, String file, String correct, String wrong) {
  private static final List<String> COMPILER_OPTIONS =
      List.of(
          "-J-XX:TieredStopAtLevel=1",
          "-XDstringConcat=inline",
          "--add-exports=java.base/jdk.internal.misc=ALL-UNNAMED",
          "--add-exports=java.base/jdk.internal.vm.annotation=ALL-UNNAMED");

  /**
   * Makes a method start with a statement if a parameter is one of the test's own objects. The
   * adapter itself and the other tests thus keep working.
   */
  static SeededBug atStart(
      String test, String file, String header, String parameter, String statement) {
    String prefix = "litmus." + test.replace('.', '$');
    String guard = "if (%1$s != null && %1$s.getClass().getName().startsWith(\"%2$s\")) ";
    return new SeededBug(
        test, file, header, header + guard.formatted(parameter, prefix) + statement);
  }

  /** Returns a copy of the agent's jar that has the bugs. */
  static Path buildAgent(List<SeededBug> bugs, Path directory) throws Exception {
    Path jar =
        Files.copy(
            Machines.ADAPTER.resolve("agent/target/scifs-jvm.jar"), directory.resolve("agent.jar"));
    List<Path> sources = new ArrayList<>();
    for (SeededBug bug : bugs) {
      sources.add(bug.writeSource(directory));
    }
    Jdk jdk = Jdk.oldest();
    Path classes = directory.resolve("classes");
    Job.run(jdk, jdk.tool("javac"), COMPILER_OPTIONS, "-cp", jar, "-d", classes, sources)
        .assertExit(0);
    Job.run(jdk, jdk.tool("jar"), "--update", "--file", jar, "-C", classes, ".").assertExit(0);
    return jar;
  }

  private Path writeSource(Path directory) throws Exception {
    Path original = Machines.ADAPTER.resolve("agent/src/main/java/scifs/jvm/" + file + ".java");
    String source = Files.readString(original);
    assertTrue(source.contains(correct), original + " no longer has: " + correct);
    return Files.writeString(
        directory.resolve(original.getFileName()), source.replace(correct, wrong));
  }
}
