package bench.applications;

import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Comparator;
import java.util.List;
import java.util.stream.Stream;

/** Keeps downloads and generated inputs in {@code cache}, and the latest output in {@code runs}. */
public final class WorkDirectory {
  /** Fills an empty directory. */
  interface Producer {
    void fill(Path directory) throws IOException, InterruptedException;
  }

  private final Path root;

  /** Uses the directory {@code root}, which is created when it is first needed. */
  public WorkDirectory(Path root) {
    // Child processes run in other directories, where a relative path would be wrong.
    this.root = root.toAbsolutePath();
  }

  /** Returns a directory of the cache, and calls {@code producer} first if it does not exist. */
  Path cached(String name, Producer producer) throws IOException, InterruptedException {
    Path entry = root.resolve("cache").resolve(name);
    if (Files.isDirectory(entry)) {
      return entry;
    }
    System.err.println("  preparing " + name);
    // The entry gets its name last, so that an interrupted download is never taken as complete.
    Path partial = recreate(entry.resolveSibling(name + ".partial"));
    producer.fill(partial);
    return Files.move(partial, entry);
  }

  /** Returns an empty directory for the output of runs. */
  public Path runs(String name) throws IOException {
    return recreate(root.resolve("runs").resolve(name));
  }

  /** Runs a command that helps to fill a directory. Its output is shown only if it fails. */
  static void execute(Path directory, List<String> command)
      throws IOException, InterruptedException {
    Process process =
        new ProcessBuilder(command).directory(directory.toFile()).redirectErrorStream(true).start();
    process.getOutputStream().close();
    String output = new String(process.getInputStream().readAllBytes(), StandardCharsets.UTF_8);
    int exitCode = process.waitFor();
    if (exitCode != 0) {
      System.err.print(output);
      throw new IOException("exit code " + exitCode + ": " + String.join(" ", command));
    }
  }

  /** Deletes a directory and everything in it. */
  public static void delete(Path directory) throws IOException {
    try (Stream<Path> paths = Files.walk(directory)) {
      for (Path path : paths.sorted(Comparator.reverseOrder()).toList()) {
        Files.delete(path);
      }
    }
  }

  private static Path recreate(Path directory) throws IOException {
    if (Files.exists(directory)) {
      delete(directory);
    }
    return Files.createDirectories(directory);
  }
}
