package bench.applications;

import static java.nio.charset.StandardCharsets.ISO_8859_1;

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

  private static final String AMINO_ACIDS = "ACDEFGHIKLMNPQRSTVWY";
  private static final int PROTEIN_LENGTH = 300;

  private static final int VIDEO_WIDTH = 640;
  private static final int VIDEO_HEIGHT = 360;
  static final String VIDEO_SIZE = VIDEO_WIDTH + "x" + VIDEO_HEIGHT;

  /** With shadows, a few pixels would depend on which thread of POV-Ray renders them. */
  private static final String SCENE =
      """
      #version 3.7;
      global_settings { assumed_gamma 1 }
      camera { location <0, 6, -12> look_at <0, 1, 0> right x }
      light_source { <-6, 12, -8> rgb 1 shadowless }
      plane { y, 0 pigment { hexagon rgb 0.9 rgb 0.6 rgb 0.3 } }
      #for (Row, -3, 3)
        #for (Column, -3, 3)
          torus {
            0.6, 0.2 rotate <20 * Row, 0, 20 * Column> translate <2 * Column, 1, 2 * Row>
            pigment { agate } finish { reflection 0.3 }
          }
        #end
      #end
      """;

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

  /** Returns text in which a few words are frequent and most are rare. */
  Path prose(int mebibytes) throws IOException, InterruptedException {
    return file(
        "prose-" + mebibytes + ".txt", (out, random) -> writeProse(out, random, mebibytes << 20));
  }

  /** Returns proteins with a common ancestor, in the FASTA format. */
  Path proteins(int count) throws IOException, InterruptedException {
    return file("proteins-" + count + ".fa", (out, random) -> writeProteins(out, random, count));
  }

  /** Returns frames of a moving texture, as raw YUV 4:2:0. */
  Path video(int frames) throws IOException, InterruptedException {
    return file("video-" + frames + ".yuv", (out, random) -> writeVideo(out, random, frames));
  }

  /** Returns a square texture in the PPM format. */
  Path photograph(int pixels) throws IOException, InterruptedException {
    return file(
        "photograph-" + pixels + ".ppm",
        (out, random) -> {
          out.write("P6 " + pixels + " " + pixels + " 255\n");
          out.write(texture(random, 3 * pixels, pixels));
        });
  }

  /** Returns a scene for POV-Ray. */
  Path scene() throws IOException, InterruptedException {
    return file("scene.pov", (out, random) -> out.write(SCENE));
  }

  /** Returns a file with the given contents, such as a script. */
  Path text(String name, String contents) throws IOException, InterruptedException {
    return file(name, (out, random) -> out.write(contents));
  }

  /** Each character becomes one byte, so a generator can also write binary data. */
  private Path file(String name, Generator generator) throws IOException, InterruptedException {
    WorkDirectory.Producer producer =
        directory -> {
          try (Writer out = Files.newBufferedWriter(directory.resolve(name), ISO_8859_1)) {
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

  private static void writeProse(Writer out, Random random, int bytes) throws IOException {
    List<String> words =
        Stream.generate(() -> letters(random, "etaoinshrdlu", random.nextInt(2, 10)) + " ")
            .limit(VOCABULARY)
            .toList();
    for (int left = bytes; left > 0; ) {
      // This follows Zipf's law.
      String word = words.get((int) Math.pow(VOCABULARY, random.nextDouble()) - 1);
      out.write(word, 0, Math.min(word.length(), left));
      left -= word.length();
    }
  }

  private static void writeProteins(Writer out, Random random, int count) throws IOException {
    String ancestor = letters(random, AMINO_ACIDS, PROTEIN_LENGTH);
    for (int index = 0; index < count; index++) {
      StringBuilder protein = new StringBuilder(ancestor);
      for (int mutation = 0; mutation < PROTEIN_LENGTH / 4; mutation++) {
        int position = random.nextInt(protein.length());
        int insertedLength = mutation % 10 == 0 ? random.nextInt(3) : 1;
        protein.replace(position, position + 1, letters(random, AMINO_ACIDS, insertedLength));
      }
      writeFasta(out, "protein" + index, protein.toString());
    }
  }

  private static void writeVideo(Writer out, Random random, int frames) throws IOException {
    int rowsPerFrame = VIDEO_HEIGHT * 3 / 2;
    char[] texture = texture(random, VIDEO_WIDTH, rowsPerFrame + 2 * frames);
    for (int frame = 0; frame < frames; frame++) {
      // Each frame moves the picture up by a row, and left by three pixels.
      out.write(texture, frame * (VIDEO_WIDTH + 3), VIDEO_WIDTH * rowsPerFrame);
    }
  }

  /** Returns rows of bytes, each of which is close to those on its left and above it. */
  private static char[] texture(Random random, int width, int height) {
    char[] bytes = new char[width * height];
    for (int i = 0; i < bytes.length; i++) {
      int mean = i < width ? 128 : (bytes[i - 1] + bytes[i - width] + i % 2) / 2;
      bytes[i] = (char) Math.max(0, Math.min(255, mean + random.nextInt(-8, 9)));
    }
    return bytes;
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
