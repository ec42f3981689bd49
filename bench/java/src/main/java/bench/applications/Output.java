package bench.applications;

import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.PathMatcher;
import java.util.Iterator;
import java.util.List;
import java.util.OptionalLong;
import java.util.function.Predicate;
import java.util.stream.Stream;
import java.util.zip.CRC32;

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

  /** Returns a checksum of the selected lines that a run has left, or nothing if there are none. */
  public OptionalLong checksum(Path directory) throws IOException {
    long checksum = 0;
    boolean isEmpty = true;
    for (Path file : matchingFiles(directory)) {
      // This charset accepts any bytes, so that corrupt output is reported as a difference.
      try (Stream<String> all = Files.lines(file, StandardCharsets.ISO_8859_1)) {
        for (Iterator<String> lines = all.filter(isCompared).iterator(); lines.hasNext(); ) {
          CRC32 line = new CRC32();
          line.update(lines.next().getBytes(StandardCharsets.ISO_8859_1));
          checksum = (order == Order.ANY ? checksum : 31 * checksum + 1) + line.getValue();
          isEmpty = false;
        }
      }
    }
    return isEmpty ? OptionalLong.empty() : OptionalLong.of(checksum);
  }

  private List<Path> matchingFiles(Path directory) throws IOException {
    PathMatcher matcher = directory.getFileSystem().getPathMatcher("glob:" + glob);
    try (Stream<Path> paths = Files.walk(directory)) {
      return paths.filter(path -> matcher.matches(directory.relativize(path))).sorted().toList();
    }
  }
}
