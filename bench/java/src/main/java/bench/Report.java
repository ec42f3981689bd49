package bench;

import java.math.BigDecimal;
import java.util.ArrayList;
import java.util.List;
import java.util.Locale;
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

  void add(Row row) {
    rows.add(row);
  }

  boolean missesRequirement() {
    return rows.stream().anyMatch(row -> row.target != null && !row.reaches(row.target.required));
  }

  String table() {
    String header =
        format(
            "%s, times after warm-up%n%-53s %10s %10s %8s  %-20s %s%n",
            TITLE, "", "baseline", "scifs", "ratio", "Required", "Goal");
    return rows.stream().map(Row::text).collect(Collectors.joining("\n", header, "\n"));
  }

  String json() {
    return rows.stream()
        .map(Row::json)
        .collect(
            Collectors.joining(
                ",\n  ", "{\"title\": \"" + TITLE + "\", \"lines\": [\n  ", "\n]}\n"));
  }

  private static String format(String pattern, Object... values) {
    return String.format(Locale.ROOT, pattern, values);
  }
}
