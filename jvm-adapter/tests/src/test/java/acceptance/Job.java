package acceptance;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNotNull;
import static org.junit.jupiter.api.Assertions.fail;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Arrays;
import java.util.List;
import java.util.Set;
import java.util.concurrent.TimeUnit;
import java.util.function.Function;
import java.util.stream.Collectors;
import java.util.stream.Stream;

/**
 * A child process with captured output and a timeout. Closing it ends all of its processes. Many
 * tests are chatty on purpose, so its jobs do not learn to keep such threads on rank 0.
 */
final class Job implements AutoCloseable {
  /** Whether to run every combination instead of a covering selection. */
  static final boolean FULL = "1".equals(System.getenv("SCIFS_FULL"));

  static final String CLASS_PATH = System.getProperty("java.class.path");

  /** The directory of the images. */
  static final Path CACHE =
      Path.of(
          System.getenv()
              .getOrDefault("XDG_CACHE_HOME", System.getProperty("user.home") + "/.cache"),
          "scifs/jvm");

  /** The prefix of a command. A child of a JVM would start with SIGQUIT blocked. */
  static final List<String> UNBLOCK_SIGNALS = List.of("env", "--default-signal");

  /** The tasks of the tests are too short to leave their pool's JVM by themselves. */
  static final String TASKS = System.getenv().getOrDefault("SCIFS_JVM_TASKS", "spread");

  private static final int TIMEOUT_SECONDS = 300;
  private static final int POLL_MILLIS = 50;
  private static final int GRACE_SECONDS = 15;
  private static final String INPUT = "standard input\nsecond line\nno newline";

  record Result(String command, int exitCode, String out, String err) {
    /** Counts the processes that {@code programs.Suite} reported for a group of threads. */
    long processes(String group) {
      return err.lines().filter(line -> line.startsWith("pid " + group + " ")).distinct().count();
    }

    Result assertExit(int expected) {
      assertEquals(expected, exitCode, this::toString);
      assertFalse(out.contains("FAILED"), this::toString);
      return this;
    }

    /** Asserts that this run printed the same as a run under plain {@code java}. */
    Result assertMatches(Result plain) {
      if (!out.equals(plain.out)) {
        fail(
            "the output differs from plain java's\n"
                + linesMissing("- ", plain.out, out)
                + linesMissing("+ ", out, plain.out)
                + this);
      }
      return assertExit(plain.exitCode);
    }

    private static String linesMissing(String prefix, String from, String in) {
      Set<String> present = in.lines().collect(Collectors.toSet());
      return from.lines()
          .filter(line -> !present.contains(line))
          .map(line -> prefix + abridge(line) + "\n")
          .collect(Collectors.joining());
    }

    private static String abridge(String text) {
      return text.length() <= 8000
          ? text
          : text.substring(0, 4000) + "\n...\n" + text.substring(text.length() - 4000);
    }

    @Override
    public String toString() {
      return "%s\nexit code %d\nstdout:\n%s\nstderr:\n%s"
          .formatted(command, exitCode, abridge(out), abridge(err));
    }
  }

  private final Path directory = Files.createTempDirectory("scifs-job");
  private final String description;
  private final Process process;

  /** Starts a command. Each part is one argument or a list of arguments. */
  Job(Jdk jdk, Object... parts) throws IOException {
    List<String> command = flatten(Arrays.asList(parts)).toList();
    description =
        "JAVA_HOME="
            + jdk.home()
            + " "
            + String.join(" ", command).replace(CLASS_PATH, "$CLASSPATH");
    ProcessBuilder builder =
        new ProcessBuilder(command)
            .redirectInput(Files.writeString(directory.resolve("in"), INPUT).toFile())
            .redirectOutput(directory.resolve("out").toFile())
            .redirectError(directory.resolve("err").toFile());
    builder.environment().put("JAVA_HOME", jdk.home().toString());
    builder.environment().put("SCIFS_JVM_LEARN", "0");
    builder.environment().put("SCIFS_JVM_TASKS", TASKS);
    process = builder.start();
  }

  private static Stream<String> flatten(Object part) {
    return part instanceof List<?> list
        ? list.stream().flatMap(Job::flatten)
        : Stream.of(part.toString());
  }

  static String scifs() {
    String binary = System.getProperty("scifs.binary");
    assertNotNull(binary, "pass -Dscifs.binary=PATH");
    return binary;
  }

  /** Returns the arguments of {@code java} that run a class. */
  static List<String> program(Class<?> main, String... args) {
    return flatten(List.of("-cp", CLASS_PATH, main.getName(), List.of(args))).toList();
  }

  static Result run(Jdk jdk, Object... parts) throws Exception {
    try (Job job = new Job(jdk, parts)) {
      return job.await();
    }
  }

  static Result plain(Jdk jdk, Object... arguments) throws Exception {
    return run(jdk, jdk.java(), List.of(arguments));
  }

  /** Runs on a temporary cluster. */
  static Result distributed(Jdk jdk, int nodes, Object... arguments) throws Exception {
    try (Job job = startDistributed(jdk, nodes, arguments)) {
      return job.await();
    }
  }

  static Job startDistributed(Jdk jdk, int nodes, Object... arguments) throws IOException {
    return new Job(jdk, UNBLOCK_SIGNALS, scifs(), "java", "--nodes", nodes, List.of(arguments));
  }

  long pid() {
    return process.pid();
  }

  /** Returns the JVM of a launcher that runs one rank. */
  ProcessHandle jvm() {
    return jvms().get(0);
  }

  List<ProcessHandle> jvms() {
    return process
        .children()
        .filter(child -> child.info().command().orElse("").endsWith("/java"))
        .toList();
  }

  /** Waits until the standard output contains a text, and returns all of it. */
  String awaitOutput(String text) throws InterruptedException {
    return awaitText(Result::out, text);
  }

  void awaitError(String text) throws InterruptedException {
    awaitText(Result::err, text);
  }

  private String awaitText(Function<Result, String> stream, String text)
      throws InterruptedException {
    long deadline = System.nanoTime() + TimeUnit.SECONDS.toNanos(TIMEOUT_SECONDS);
    while (true) {
      boolean exited = process.waitFor(POLL_MILLIS, TimeUnit.MILLISECONDS);
      Result result = soFar();
      if (stream.apply(result).contains(text)) {
        return stream.apply(result);
      } else if (exited) {
        return fail("the output lacks \"" + text + "\": " + result);
      } else if (System.nanoTime() > deadline) {
        return fail("timed out waiting for \"" + text + "\": " + describeHang());
      }
    }
  }

  /** Returns what has been printed until now. The exit code is -1 while the process runs. */
  Result soFar() {
    return new Result(
        description,
        process.isAlive() ? -1 : process.exitValue(),
        read(directory.resolve("out")),
        read(directory.resolve("err")));
  }

  Result await() throws InterruptedException {
    boolean exited = process.waitFor(TIMEOUT_SECONDS, TimeUnit.SECONDS);
    if (exited) {
      return soFar();
    }
    return fail("timed out: " + describeHang());
  }

  /** A hang may be too rare to repeat, so the failure shows where the threads are. */
  private String describeHang() throws InterruptedException {
    Result result = soFar();
    requestThreadDump();
    process.waitFor(GRACE_SECONDS, TimeUnit.SECONDS);
    String threads = soFar().out().substring(result.out().length());
    return result + "\nthreads:\n" + threads;
  }

  /** Sends SIGQUIT, on which both java and the launcher print their threads. */
  void requestThreadDump() throws InterruptedException {
    try {
      new ProcessBuilder("sh", "-c", "kill -QUIT " + pid()).start().waitFor();
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
  }

  static String read(Path path) {
    try {
      return new String(Files.readAllBytes(path), UTF_8);
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
  }

  /** Sends SIGTERM first, so that the launcher can unmount its cluster. */
  @Override
  public void close() throws IOException {
    List<ProcessHandle> descendants = process.descendants().toList();
    process.destroy();
    process.onExit().completeOnTimeout(process, GRACE_SECONDS, TimeUnit.SECONDS).join();
    process.destroyForcibly();
    descendants.forEach(ProcessHandle::destroyForcibly);
    for (String name : List.of("in", "out", "err", "")) {
      Files.delete(directory.resolve(name));
    }
  }
}
