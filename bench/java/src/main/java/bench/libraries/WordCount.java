package bench.libraries;

import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.function.Function;
import java.util.stream.Collectors;
import java.util.stream.Stream;

/** A parallel stream counts the words in a list of lines. */
public final class WordCount extends Workload {
  private static final int LINES = 300_000;
  private static final int WORDS_PER_LINE = 12;
  private static final int VOCABULARY = 20_000;

  private final List<String> lines = new ArrayList<>();

  public WordCount() {
    Text text = new Text(1, VOCABULARY);
    for (int i = 0; i < LINES; i++) {
      lines.add(text.line(WORDS_PER_LINE));
    }
  }

  @Override
  public long round() {
    Map<String, Long> counts =
        lines.parallelStream()
            .flatMap(this::words)
            .collect(Collectors.groupingBy(Function.identity(), Collectors.counting()));
    return counts.hashCode();
  }

  private Stream<String> words(String line) {
    if (line.startsWith("word100 ")) {
      recordProcess();
    }
    return Arrays.stream(line.split(" "));
  }
}
