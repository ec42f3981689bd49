package bench;

import java.math.BigDecimal;
import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.stream.Collectors;

/** Summarizes measurements as a table or as JSON. All values are times, so lower is better. */
final class Report {
  enum Kind {
    SLOWDOWN,
    SPEEDUP,
    EXTRA_SECONDS
  }

  record Target(Kind kind, double required, double goal) {
    static Target slowdown(double required, double goal) {
      return new Target(Kind.SLOWDOWN, required, goal);
    }

    static Target speedup(double required, double goal) {
      return new Target(Kind.SPEEDUP, required, goal);
    }

    static Target extraSeconds(double required, double goal) {
      return new Target(Kind.EXTRA_SECONDS, required, goal);
    }
  }

  /** A comparison, whose target is null if it is only informative. */
  record Row(String workload, String unit, double baseline, double scifs, Target target) {
    double ratio() {
      return scifs / baseline;
    }

    /** Converts a target's threshold to the longest acceptable time. */
    double bound(double threshold) {
      return switch (target.kind) {
        case SLOWDOWN -> baseline * threshold;
        case SPEEDUP -> baseline / threshold;
        case EXTRA_SECONDS -> baseline + threshold;
      };
    }

    boolean reaches(double threshold) {
      return scifs <= bound(threshold);
    }

    String text() {
      String times =
          format("%-48s %4s %10.2f %10.2f %8.3f", workload, unit, baseline, scifs, ratio());
      return target == null
          ? times
          : format("%s  %-20s %s", times, text(target.required), text(target.goal));
    }

    private String text(double threshold) {
      String pattern =
          switch (target.kind) {
            case SLOWDOWN -> "%sx: %s";
            case SPEEDUP -> "%sx faster: %s";
            case EXTRA_SECONDS -> "+%s s: %s";
          };
      return format(
          pattern,
          BigDecimal.valueOf(threshold).stripTrailingZeros().toPlainString(),
          reaches(threshold) ? "met" : "missed");
    }

    String json() {
      return format(
          "{\"workload\": \"%s\", \"unit\": \"%s\", \"baseline\": %f, \"scifs\": %f, \"ratio\": %f,"
              + " \"required\": %s, \"goal\": %s}",
          workload,
          unit,
          baseline,
          scifs,
          ratio(),
          target == null ? null : json(target.required),
          target == null ? null : json(target.goal));
    }

    private String json(double threshold) {
      return format("{\"bound\": %f, \"reached\": %b}", bound(threshold), reaches(threshold));
    }
  }

  private static final String TITLE = "JVM adapter on JDK " + Runtime.version().feature();

  private final List<Row> rows = new ArrayList<>();
  private final Map<String, Costs> excess = new LinkedHashMap<>();

  void add(Row row) {
    rows.add(row);
  }

  /** Records what a whole run on two JVMs has cost beyond plain Java. */
  void addExcess(String workload, Costs costs) {
    excess.put(workload, costs);
  }

  boolean missesRequirement() {
    return rows.stream().anyMatch(row -> row.target != null && !row.reaches(row.target.required));
  }

  String table() {
    String header =
        format(
            "%s, after warm-up except for first rounds%n%-53s %10s %10s %8s  %-20s %s%n",
            TITLE, "", "baseline", "scifs", "ratio", "Required", "Goal");
    return rows.stream().map(Row::text).collect(Collectors.joining("\n", header, "\n"))
        + excessTable();
  }

  private String excessTable() {
    if (excess.isEmpty()) {
      return "";
    }
    StringBuilder table = new StringBuilder("\nSeconds beyond plain Java in a whole run on two JVMs\n");
    table.append(
        format("%-12s %12s %12s %12s %18s%n", "", "compilation", "barriers", "daemons", "waiting for pages"));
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
    List<String> costs = excess.entrySet().stream().map(it -> format(pattern, columns(it))).toList();
    return format(
        "{\"title\": \"%s\", \"lines\": [%n  %s%n], \"excess_seconds\": [%n  %s%n]}%n",
        TITLE, String.join(",\n  ", lines), String.join(",\n  ", costs));
  }

  private static String format(String pattern, Object... values) {
    return String.format(Locale.ROOT, pattern, values);
  }
}
