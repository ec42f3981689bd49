package bench;

import bench.SpeedUps.Times;
import bench.applications.Application;
import bench.applications.Kind;
import java.util.Comparator;
import java.util.List;
import java.util.Locale;
import java.util.Map;

/** Draws speed-ups as bars in SVG, with a panel for each kind of application. */
final class Chart {
  // All lengths are in pixels.
  private static final int PANEL_WIDTH = 290;
  private static final int NAME_WIDTH = 108;
  private static final int BAR_PER_SPEED_UP = 68;
  private static final int HEADER_HEIGHT = 62;
  private static final int ROW_HEIGHT = 27;
  private static final int FOOTER_HEIGHT = 24;

  /** The legend is as wide as this many panels. */
  private static final int LEGEND_PANELS = 3;

  // People with a weak sense of red and green can tell these apart.
  private static final String GAIN = "#0072b2";
  private static final String LOSS = "#d55e00";
  private static final String LOCAL = "#b0b7bf";

  private final StringBuilder svg = new StringBuilder();
  private final Map<Application, Times> results;

  /** Each has a panel. */
  private final List<Kind> kinds;

  /** Where the last row of the longest panel ends. */
  private final int bottom;

  private Chart(Map<Application, Times> results) {
    this.results = results;
    kinds = results.keySet().stream().map(Application::kind).distinct().sorted().toList();
    int rows = 0;
    for (Kind kind : kinds) {
      rows = Math.max(rows, ranked(kind).size());
    }
    bottom = HEADER_HEIGHT + rows * ROW_HEIGHT;
  }

  static String draw(Map<Application, Times> results, String link) {
    return new Chart(results).draw(link);
  }

  private String draw(String link) {
    add(
        "<svg xmlns='http://www.w3.org/2000/svg' width='%d' height='%d' viewBox='0 0 %1$d %2$d'"
            + " font-family='sans-serif' font-size='12'>",
        PANEL_WIDTH * Math.max(kinds.size(), LEGEND_PANELS), bottom + FOOTER_HEIGHT);
    add("<title>The speed-up of each application over one CPU</title>");
    // The page behind the chart may be dark.
    add("<rect width='100%%' height='100%%' fill='white'/>");
    drawLegend(link);
    for (Kind kind : kinds) {
      drawPanel(kind, kinds.indexOf(kind) * PANEL_WIDTH + NAME_WIDTH);
    }
    add("</svg>");
    return svg.toString();
  }

  private void drawLegend(String link) {
    add("<text x='10' y='21' font-weight='bold'>Speed-up over one CPU</text>");
    add("<rect x='190' y='11' width='12' height='12' fill='%s'/>", GAIN);
    add("<rect x='202' y='11' width='12' height='12' fill='%s'/>", LOSS);
    add("<text x='220' y='21'>SciFS on two nodes with one CPU each, link \"%s\"</text>", link);
    add("<rect x='570' y='14' width='24' height='6' fill='%s'/>", LOCAL);
    add("<text x='600' y='21'>The plain program on two local CPUs</text>");
  }

  private List<Application> ranked(Kind kind) {
    return results.keySet().stream()
        .filter(application -> application.kind() == kind)
        .sorted(Comparator.comparingDouble(application -> -results.get(application).speedUp()))
        .toList();
  }

  /** The bars start at {@code left}. */
  private void drawPanel(Kind kind, int left) {
    int top = HEADER_HEIGHT;
    add("<text x='%d' y='%d' font-weight='bold'>%s</text>", left, top - 10, kind.title());
    for (Application application : ranked(kind)) {
      drawRow(application, left, top);
      top += ROW_HEIGHT;
    }
    for (int speedUp = 0; speedUp <= 2; speedUp++) {
      int x = left + speedUp * BAR_PER_SPEED_UP;
      add("<text x='%d' y='%d' text-anchor='middle'>%d</text>", x, top + 12, speedUp);
    }
    add(
        "<path d='M%d %d V%d' stroke='black' stroke-dasharray='2'/>",
        left + BAR_PER_SPEED_UP, HEADER_HEIGHT - 4, top);
  }

  private void drawRow(Application application, int left, int top) {
    Times times = results.get(application);
    add("<text x='%d' y='%d' text-anchor='end'>%s</text>", left - 6, top + 14, application.title());
    double length = times.speedUp() * BAR_PER_SPEED_UP;
    String bar = "<rect x='%d' y='%d' width='%.1f' height='%d' fill='%s'/>";
    add(bar, left, top, length, 14, times.speedUp() < 1 ? LOSS : GAIN);
    add(
        bar,
        left,
        top + 15,
        times.oneCpu() / times.twoCpus().orElse(Double.POSITIVE_INFINITY) * BAR_PER_SPEED_UP,
        6,
        LOCAL);
    // The figure must not cross the line at 1.
    double figureLeft = left + Math.max(length, BAR_PER_SPEED_UP) + 4;
    add("<text x='%.1f' y='%d'>%.2f</text>", figureLeft, top + 11, times.speedUp());
  }

  private void add(String pattern, Object... values) {
    svg.append(String.format(Locale.ROOT, pattern, values)).append('\n');
  }
}
