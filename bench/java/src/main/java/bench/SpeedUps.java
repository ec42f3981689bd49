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

/**
 * The times behind a {@link Chart}, which are kept in a table beside it.
 *
 * <p>Measuring all applications takes hours, so a run replaces only the rows that it has measured.
 */
final class SpeedUps {
  /** The median times of an application in seconds. */
  record Times(double oneCpu, double twoCpus, double twoNodes) {
    double localSpeedUp() {
      return oneCpu / twoCpus;
    }

    double speedUp() {
      return oneCpu / twoNodes;
    }
  }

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
    this.header = runs + "\tone CPU (s)\ttwo CPUs (s)\ttwo nodes, " + link + " (s)";
    if (Files.exists(table)) {
      read();
    }
  }

  private void read() throws IOException {
    List<String> lines = Files.readAllLines(table);
    if (lines.indexOf(header) != 0) {
      throw new IOException(table + " is of another link or size; name another chart");
    }
    for (String line : lines.subList(1, lines.size())) {
      String[] cells = line.split("\t");
      try {
        rows.put(
            Application.valueOf(cells[0].toUpperCase(Locale.ROOT)),
            new Times(
                Double.parseDouble(cells[1]),
                Double.parseDouble(cells[2]),
                Double.parseDouble(cells[3])));
      } catch (IllegalArgumentException | IndexOutOfBoundsException e) {
        throw new IOException(table + " has an invalid line; remove it: " + line, e);
      }
    }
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
    for (Map.Entry<Application, Times> row : rows.entrySet()) {
      Times times = row.getValue();
      lines.add(
          String.format(
              Locale.ROOT,
              "%s\t%.1f\t%.1f\t%.1f",
              row.getKey().label(),
              times.oneCpu(),
              times.twoCpus(),
              times.twoNodes()));
    }
    Files.write(table, lines);
    Files.writeString(chart, Chart.draw(rows, link));
  }
}
