package applications;

import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Map;
import java.util.TreeMap;
import java.util.concurrent.CountDownLatch;
import java.util.stream.Collectors;
import java.util.stream.IntStream;
import java.util.stream.Stream;

/** Counts the lines of a file by their first word, in a parallel stream that maps the file. */
public final class ParallelLines {
  private static final CountDownLatch FIRST_LINES = new CountDownLatch(2);

  private ParallelLines() {}

  public static void main(String[] args) throws Exception {
    Path file = Path.of("orders.txt");
    Files.write(
        file, IntStream.range(0, 20_000).mapToObj(i -> "shop" + i % 7 + " order " + i).toList());
    try (Stream<String> lines = Files.lines(file)) {
      Map<String, Long> counts =
          lines
              .parallel()
              .collect(
                  Collectors.groupingBy(ParallelLines::shop, TreeMap::new, Collectors.counting()));
      System.out.println(counts);
    }
  }

  private static String shop(String line) {
    Work.meet(FIRST_LINES);
    return line.substring(0, line.indexOf(' '));
  }
}
