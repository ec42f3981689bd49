package bench;

import bench.applications.Application;
import bench.applications.Size;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.EnumMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Optional;
import java.util.OptionalDouble;

/**
 * The times behind a {@link Chart}, which are kept in a table beside it.
 *
 * <p>Measuring all applications takes hours, so a run replaces only the rows that it has measured.
 */
final class SpeedUps {
  /**
   * The median times of an application in seconds.
   *
   * @param oneCpu the time of the plain program, with all the memory that it wants
   * @param twoCpus empty for a program that needs more memory and not more CPUs
   */
  record Times(double oneCpu, OptionalDouble twoCpus, double twoNodes, Optional<PeerTime> peer) {
    double speedUp() {
      return oneCpu / twoNodes;
    }
  }

  /** The time of an application's peer. If it was stopped, it would have needed more than that. */
  record PeerTime(double seconds, boolean wasStopped) {}

  /** The cell of a time that does not apply to an application. */
  private static final String NONE = "-";

  /** Precedes the time of a run that was stopped. */
  private static final String OVER = ">";

  private final Path chart;
  private final Path table;
  private final String link;
  private final String header;
  private final Map<Application, Times> rows = new EnumMap<>(Application.class);

  /** Reads the table of an earlier run, if there is one. The chart's name must end in ".svg". */
  SpeedUps(Path chart, String link, Size size) throws IOException {
    this.chart = chart;
    this.table = Path.of(chart.toString().replaceFirst("\\.svg$", ".tsv"));
    this.link = link;
    String runs = size.name().toLowerCase(Locale.ROOT) + " runs";
    this.header = runs + "\tone CPU (s)\ttwo CPUs (s)\ttwo nodes, " + link + " (s)\tpeer (s)";
    if (Files.exists(table)) {
      read();
    }
  }

  private void read() throws IOException {
    List<String> lines = Files.readAllLines(table);
    if (lines.indexOf(header) != 0) {
      throw new IOException(table + " is of another link, size or version; name another chart");
    }
    for (String line : lines.subList(1, lines.size())) {
      String[] cells = line.split("\t");
      try {
        rows.put(Application.valueOf(cells[0].toUpperCase(Locale.ROOT)), parseTimes(cells));
      } catch (IllegalArgumentException | IndexOutOfBoundsException e) {
        throw new IOException(table + " has an invalid line; remove it: " + line, e);
      }
    }
  }

  private static Times parseTimes(String[] cells) {
    OptionalDouble twoCpus =
        cells[2].equals(NONE)
            ? OptionalDouble.empty()
            : OptionalDouble.of(Double.parseDouble(cells[2]));
    Optional<PeerTime> peer = Optional.empty();
    if (!cells[4].equals(NONE)) {
      double seconds = Double.parseDouble(cells[4].replace(OVER, ""));
      peer = Optional.of(new PeerTime(seconds, cells[4].startsWith(OVER)));
    }
    return new Times(Double.parseDouble(cells[1]), twoCpus, Double.parseDouble(cells[3]), peer);
  }

  /** Replaces an application's row, and writes the table and the chart. */
  void put(Application application, Times times) throws IOException {
    rows.put(application, times);
    save();
  }

  /** Drops an application's row, if it has one. */
  void remove(Application application) throws IOException {
    if (rows.remove(application) != null) {
      save();
    }
  }

  private void save() throws IOException {
    List<String> lines = new ArrayList<>(List.of(header));
    rows.forEach((application, times) -> lines.add(application.label() + "\t" + cells(times)));
    Files.write(table, lines);
    Files.writeString(chart, Chart.draw(rows, link));
  }

  private static String cells(Times times) {
    String twoCpus = times.twoCpus().isPresent() ? cell(times.twoCpus().getAsDouble()) : NONE;
    String peer =
        times.peer().map(it -> (it.wasStopped() ? OVER : "") + cell(it.seconds())).orElse(NONE);
    return String.join("\t", cell(times.oneCpu()), twoCpus, cell(times.twoNodes()), peer);
  }

  private static String cell(double seconds) {
    return String.format(Locale.ROOT, "%.2f", seconds);
  }
}
