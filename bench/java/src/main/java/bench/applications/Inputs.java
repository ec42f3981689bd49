package bench.applications;

import java.io.IOException;
import java.io.Writer;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Locale;
import java.util.Random;
import java.util.stream.Stream;

/** Generates input files in the work directory. Fixed seeds make them the same on every machine. */
final class Inputs {
  private static final String BASES = "ACGT";
  private static final int GENOME_LENGTH = 1_000_000;
  private static final int FASTA_LINE_LENGTH = 70;
  private static final int READ_LENGTH = 100;
  private static final int DELETION_LENGTH = 3;

  /** The start of Illumina's TruSeq adapter, which a sequencer reads after a short fragment. */
  private static final String ADAPTER = "AGATCGGAAGAGCACACGTCTGAACTCCAGTCAC";

  private static final int VOCABULARY = 5000;
  private static final int TOPICS = 40;
  private static final int WORDS_PER_TOPIC = 200;
  private static final int DOCUMENTS = 3000;
  private static final int PASSAGES_PER_DOCUMENT = 3;
  private static final int WORDS_PER_PASSAGE = 50;

  private static final int TABLE_ROWS = 8000;
  private static final int TABLE_ATTRIBUTES = 20;

  private interface Generator {
    void write(Writer out, Random random) throws IOException;
  }

  private enum Adapters {
    NONE,
    IN_EVERY_FOURTH_READ
  }

  private final WorkDirectory work;

  Inputs(WorkDirectory work) {
    this.work = work;
  }

  /** Returns a random genome in the FASTA format. */
  Path genome() throws IOException, InterruptedException {
    return file("genome.fa", (out, random) -> writeFasta(out, "chr1", genomeBases()));
  }

  /** Returns the adapter of {@link #readsWithAdapters} in the FASTA format. */
  Path adapter() throws IOException, InterruptedException {
    return file("adapter.fa", (out, random) -> writeFasta(out, "adapter", ADAPTER));
  }

  /** Returns reads of {@link #genome} with small mutations, in the FASTQ format. */
  Path reads(int count) throws IOException, InterruptedException {
    return file(
        "reads-" + count + ".fq", (out, random) -> writeReads(out, random, count, Adapters.NONE));
  }

  /** Returns reads like those of {@link #reads}, of which a quarter contain the adapter. */
  Path readsWithAdapters(int count) throws IOException, InterruptedException {
    return file(
        "reads-with-adapters-" + count + ".fq",
        (out, random) -> writeReads(out, random, count, Adapters.IN_EVERY_FOURTH_READ));
  }

  /** Returns documents that each mix a few topics. A line has a name, a label and the words. */
  Path documents() throws IOException, InterruptedException {
    return file("documents.txt", Inputs::writeDocuments);
  }

  /** Returns a table of numbers with a class for each row, in Weka's ARFF format. */
  Path table() throws IOException, InterruptedException {
    return file("table.arff", Inputs::writeTable);
  }

  private Path file(String name, Generator generator) throws IOException, InterruptedException {
    WorkDirectory.Producer producer =
        directory -> {
          try (Writer out = Files.newBufferedWriter(directory.resolve(name))) {
            generator.write(out, new Random(1));
          }
        };
    return work.cached(name, producer).resolve(name);
  }

  private static String genomeBases() {
    return letters(new Random(2), BASES, GENOME_LENGTH);
  }

  private static void writeFasta(Writer out, String name, String bases) throws IOException {
    out.write(">" + name + "\n");
    for (int start = 0; start < bases.length(); start += FASTA_LINE_LENGTH) {
      out.write(bases.substring(start, Math.min(start + FASTA_LINE_LENGTH, bases.length())) + "\n");
    }
  }

  private static void writeReads(Writer out, Random random, int count, Adapters adapters)
      throws IOException {
    String genome = genomeBases();
    int fragmentLength = READ_LENGTH + DELETION_LENGTH;
    for (int index = 0; index < count; index++) {
      int start = random.nextInt(GENOME_LENGTH - fragmentLength);
      StringBuilder read = new StringBuilder(genome.substring(start, start + fragmentLength));
      // Mutations make BBMap align the reads, because it has a shortcut for exact matches.
      int position = random.nextInt(30, READ_LENGTH - 1);
      if (index % 5 == 0) {
        read.delete(position, position + DELETION_LENGTH);
      }
      read.setCharAt(position, BASES.charAt(random.nextInt(BASES.length())));
      if (adapters == Adapters.IN_EVERY_FOURTH_READ && index % 4 == 0) {
        read.insert(position, ADAPTER);
      }
      read.setLength(READ_LENGTH);
      out.write("@read" + index + "\n" + read + "\n+\n" + qualities(random) + "\n");
    }
  }

  /** Returns scores in the Phred+33 encoding. As in a real read, they fall towards the end. */
  private static String qualities(Random random) {
    StringBuilder scores = new StringBuilder();
    for (int position = 0; position < READ_LENGTH; position++) {
      int score = (int) (38 - position / 8.0 + 5 * random.nextGaussian());
      scores.append((char) (33 + Math.max(2, Math.min(40, score))));
    }
    return scores.toString();
  }

  private static void writeDocuments(Writer out, Random random) throws IOException {
    List<String> vocabulary =
        Stream.generate(() -> letters(random, "abcdefghijklmnop", 7)).limit(VOCABULARY).toList();
    List<List<String>> topics =
        Stream.generate(() -> sample(random, vocabulary, WORDS_PER_TOPIC)).limit(TOPICS).toList();
    for (int document = 0; document < DOCUMENTS; document++) {
      out.write("document" + document + " unlabeled");
      for (List<String> topic : sample(random, topics, PASSAGES_PER_DOCUMENT)) {
        for (int word = 0; word < WORDS_PER_PASSAGE; word++) {
          out.write(" " + topic.get(random.nextInt(topic.size())));
        }
      }
      out.write("\n");
    }
  }

  private static void writeTable(Writer out, Random random) throws IOException {
    out.write("@relation generated\n");
    for (int attribute = 0; attribute < TABLE_ATTRIBUTES; attribute++) {
      out.write("@attribute a" + attribute + " numeric\n");
    }
    out.write("@attribute class {0,1}\n@data\n");
    for (int row = 0; row < TABLE_ROWS; row++) {
      double[] values = new double[TABLE_ATTRIBUTES];
      for (int attribute = 0; attribute < TABLE_ATTRIBUTES; attribute++) {
        values[attribute] = random.nextGaussian();
        out.write(String.format(Locale.ROOT, "%.3f,", values[attribute]));
      }
      // The product and the noise leave no simple rule, so the decision trees grow deep.
      double score = values[0] * values[1] + values[2] + random.nextGaussian() / 2;
      out.write(score > 0 ? "1\n" : "0\n");
    }
  }

  private static String letters(Random random, String alphabet, int length) {
    StringBuilder letters = new StringBuilder();
    for (int i = 0; i < length; i++) {
      letters.append(alphabet.charAt(random.nextInt(alphabet.length())));
    }
    return letters.toString();
  }

  private static <T> List<T> sample(Random random, List<T> population, int count) {
    List<T> shuffled = new ArrayList<>(population);
    Collections.shuffle(shuffled, random);
    return shuffled.subList(0, count);
  }
}
