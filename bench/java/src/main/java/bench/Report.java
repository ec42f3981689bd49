package bench;

import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.stream.Collectors;

/** Summarizes measurements as a table or as JSON. All values are times, so lower is better. */
final class Report {
  record Row(String workload, String unit, double baseline, double scifs) {
    double ratio() {
      return scifs / baseline;
    }

    String text() {
      return format("%-48s %4s %10.2f %10.2f %8.3f", workload, unit, baseline, scifs, ratio());
    }

    String json() {
      return format(
          "{\"workload\": \"%s\", \"unit\": \"%s\", \"baseline\": %f, \"scifs\": %f, \"ratio\":"
              + " %f}",
          workload, unit, baseline, scifs, ratio());
    }
  }

  /** A workload that has no valid measurement. */
  record Failure(String workload, String reason) {
    String text() {
      return format("FAILED %s: %s%n", workload, reason);
    }

    String json() {
      return format("{\"workload\": \"%s\", \"reason\": \"%s\"}", workload, escape(reason));
    }
  }

  private static final String TITLE = "SciFS with JDK " + Runtime.version().feature();

  private final List<Row> rows = new ArrayList<>();
  private final Map<String, Costs> excess = new LinkedHashMap<>();
  private final List<Failure> failures = new ArrayList<>();
  private final List<String> notes = new ArrayList<>();

  void add(Row row) {
    rows.add(row);
  }

  /** Adds a row with the geometric mean of the ratios of {@code parts}. */
  void addMean(String name, List<Row> parts) {
    double meanLog = parts.stream().mapToDouble(row -> Math.log(row.ratio())).average().orElse(0);
    add(new Row(name + ": geometric mean", "x", 1, Math.exp(meanLog)));
  }

  /** Adds a row with the highest ratio of {@code parts}. */
  void addWorst(String name, List<Row> parts) {
    add(new Row(name + ": worst", "x", 1, parts.stream().mapToDouble(Row::ratio).max().orElse(1)));
  }

  /** Adds a figure that helps to judge the rows. */
  void addNote(String pattern, Object... values) {
    notes.add(format(pattern, values));
  }

  void addFailure(Failure failure) {
    failures.add(failure);
  }

  boolean hasFailures() {
    return !failures.isEmpty();
  }

  /** Records what a whole run on two JVMs has cost beyond plain Java. */
  void addExcess(String workload, Costs costs) {
    excess.put(workload, costs);
  }

  String table() {
    String header =
        format(
            "%s, after warm-up except for applications and first rounds%n%-53s %10s %10s %8s%n",
            TITLE, "", "baseline", "scifs", "ratio");
    return rows.stream().map(Row::text).collect(Collectors.joining("\n", header, "\n"))
        + notes.stream().map(note -> note + "\n").collect(Collectors.joining())
        + excessTable()
        + failures.stream().map(Failure::text).collect(Collectors.joining());
  }

  private String excessTable() {
    if (excess.isEmpty()) {
      return "";
    }
    StringBuilder table =
        new StringBuilder("\nSeconds beyond plain Java in a whole run on two JVMs\n");
    table.append(
        format(
            "%-12s %12s %12s %12s %18s%n",
            "", "compilation", "barriers", "daemons", "waiting for pages"));
    for (Map.Entry<String, Costs> entry : excess.entrySet()) {
      table.append(format("%-12s %12.1f %12.1f %12.1f %18.1f%n", columns(entry)));
    }
    return table.toString();
  }

  private static Object[] columns(Map.Entry<String, Costs> entry) {
    Costs costs = entry.getValue();
    return new Object[] {
      entry.getKey(), costs.compiler(), costs.program(), costs.daemon(), costs.waiting()
    };
  }

  String json() {
    String pattern =
        "{\"workload\": \"%s\", \"compilation\": %f, \"barriers\": %f, \"daemons\": %f,"
            + " \"waiting\": %f}";
    List<String> lines = rows.stream().map(Row::json).toList();
    List<String> costs =
        excess.entrySet().stream().map(it -> format(pattern, columns(it))).toList();
    List<String> failed = failures.stream().map(Failure::json).toList();
    List<String> quotedNotes = notes.stream().map(note -> '"' + escape(note) + '"').toList();
    return format(
        "{\"title\": \"%s\", \"lines\": [%n  %s%n], \"excess_seconds\": [%n  %s%n],"
            + " \"notes\": [%n  %s%n], \"failures\": [%n  %s%n]}%n",
        TITLE,
        String.join(",\n  ", lines),
        String.join(",\n  ", costs),
        String.join(",\n  ", quotedNotes),
        String.join(",\n  ", failed));
  }

  /** Escapes text for a JSON string. The reason for a failure can contain any path. */
  private static String escape(String text) {
    StringBuilder escaped = new StringBuilder();
    for (char c : text.toCharArray()) {
      if (c < ' ' || c == '"' || c == '\\') {
        escaped.append(format("\\u%04x", (int) c));
      } else {
        escaped.append(c);
      }
    }
    return escaped.toString();
  }

  private static String format(String pattern, Object... values) {
    return String.format(Locale.ROOT, pattern, values);
  }
}
