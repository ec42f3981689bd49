package bench.libraries;

import java.util.SplittableRandom;
import java.util.StringJoiner;

/** Generates words whose frequencies follow Zipf's law, as those of a natural language do. */
final class Text {
  private final SplittableRandom random;
  private final int vocabulary;

  Text(long seed, int vocabulary) {
    this.random = new SplittableRandom(seed);
    this.vocabulary = vocabulary;
  }

  String word() {
    return "word" + (int) Math.pow(vocabulary, random.nextDouble());
  }

  String line(int words) {
    StringJoiner line = new StringJoiner(" ");
    for (int i = 0; i < words; i++) {
      line.add(word());
    }
    return line.toString();
  }
}
