package bench.applications;

import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.PathMatcher;
import java.security.MessageDigest;
import java.security.NoSuchAlgorithmException;
import java.util.HexFormat;
import java.util.Iterator;
import java.util.List;
import java.util.Optional;
import java.util.function.Predicate;
import java.util.stream.Stream;

/** Selects the part of an application's output that must be the same in every run. */
public final class Output {
  /** The file in the directory of a run that receives its standard output. */
  public static final String STDOUT = "stdout";

  /** The file in the directory of a run that receives its standard error. */
  public static final String STDERR = "stderr";

  private enum Order {
    AS_WRITTEN,
    ANY
  }

  private final String glob;
  private final Predicate<String> isCompared;
  private final Order order;

  private Output(String glob, Predicate<String> isCompared, Order order) {
    this.glob = glob;
    this.isCompared = isCompared;
    this.order = order;
  }

  /** Selects all lines of the files that match a pattern, relative to the directory of a run. */
  static Output files(String glob) {
    return new Output(glob, line -> true, Order.AS_WRITTEN);
  }

  Output onlyLinesContaining(String text) {
    return new Output(glob, isCompared.and(line -> line.contains(text)), order);
  }

  Output exceptLinesStartingWith(String prefix) {
    return new Output(glob, isCompared.and(line -> !line.startsWith(prefix)), order);
  }

  Output inAnyOrder() {
    return new Output(glob, isCompared, Order.ANY);
  }

  /**
   * Returns the SHA-256 of the selected lines that a run has left, or nothing if there are none.
   * The lines themselves can take gigabytes.
   */
  public Optional<String> checksum(Path directory) throws IOException {
    MessageDigest digest = sha256();
    boolean isEmpty = true;
    for (Path file : matchingFiles(directory)) {
      // This charset accepts any bytes, so that corrupt output is reported as a difference.
      try (Stream<String> all = Files.lines(file, StandardCharsets.ISO_8859_1)) {
        Stream<String> selected = all.filter(isCompared);
        Iterator<String> lines = (order == Order.ANY ? selected.sorted() : selected).iterator();
        while (lines.hasNext()) {
          digest.update((lines.next() + "\n").getBytes(StandardCharsets.ISO_8859_1));
          isEmpty = false;
        }
      }
    }
    return isEmpty ? Optional.empty() : Optional.of(HexFormat.of().formatHex(digest.digest()));
  }

  private static MessageDigest sha256() {
    try {
      return MessageDigest.getInstance("SHA-256");
    } catch (NoSuchAlgorithmException e) {
      throw new AssertionError("every JDK has SHA-256", e);
    }
  }

  private List<Path> matchingFiles(Path directory) throws IOException {
    PathMatcher matcher = directory.getFileSystem().getPathMatcher("glob:" + glob);
    try (Stream<Path> paths = Files.walk(directory)) {
      return paths.filter(path -> matcher.matches(directory.relativize(path))).sorted().toList();
    }
  }
}
