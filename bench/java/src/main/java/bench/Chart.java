package bench;

import bench.SpeedUps.PeerTime;
import bench.SpeedUps.Times;
import bench.applications.Application;
import bench.applications.Kind;
import bench.applications.Peer;
import java.util.Comparator;
import java.util.List;
import java.util.Locale;
import java.util.Map;

/** Draws speeds as bars in SVG, with a panel for each kind of application. Longer is better. */
final class Chart {
  /** The panels of each column, from top to bottom. */
  private static final List<List<Kind>> COLUMNS =
      List.of(List.of(Kind.PROCESSES), List.of(Kind.THREADS), List.of(Kind.MEMORY, Kind.JAVA));

  // All lengths are in pixels.
  private static final int COLUMN_WIDTH = 300;
  private static final int MARGIN = 10;
  private static final int NAME_WIDTH = 112;
  private static final int AXIS_WIDTH = 136;
  private static final int FIGURE_WIDTH = 34;
  private static final int LEGEND_HEIGHT = 34;
  private static final int HEADING_HEIGHT = 40;
  private static final int BAR_HEIGHT = 13;
  private static final int THIN_BAR_HEIGHT = 5;
  private static final int ROW_GAP = 9;
  private static final int AXIS_HEIGHT = 18;

  // People with a weak sense of red and green can tell these apart.
  private static final String GAIN = "#0072b2";
  private static final String LOSS = "#d55e00";
  private static final String PEER = "#57606a";
  private static final String LOCAL = "#b0b7bf";

  private final StringBuilder body = new StringBuilder();
  private final Map<Application, Times> results;

  private Chart(Map<Application, Times> results) {
    this.results = results;
  }

  static String draw(Map<Application, Times> results, String link) {
    return new Chart(results).draw(link);
  }

  private String draw(String link) {
    drawLegend(link);
    int height = LEGEND_HEIGHT;
    for (int column = 0; column < COLUMNS.size(); column++) {
      int top = LEGEND_HEIGHT;
      for (Kind kind : COLUMNS.get(column)) {
        top = new Panel(kind, column * COLUMN_WIDTH, top).draw();
      }
      height = Math.max(height, top);
    }
    // The background is white because the page behind the chart may be dark.
    return String.format(
        Locale.ROOT,
        """
        <svg xmlns='http://www.w3.org/2000/svg' width='%d' height='%d' viewBox='0 0 %1$d %2$d' \
        font-family='sans-serif' font-size='12'>
        <title>The speed of each application on two nodes, relative to the plain program</title>
        <rect width='100%%' height='100%%' fill='white'/>
        %s</svg>
        """,
        COLUMNS.size() * COLUMN_WIDTH,
        height,
        body);
  }

  private void drawLegend(String link) {
    add("<rect x='10' y='11' width='12' height='12' fill='%s'/>", GAIN);
    add("<rect x='22' y='11' width='12' height='12' fill='%s'/>", LOSS);
    add(
        "<text x='40' y='21'>SciFS gains or loses on two nodes of one CPU each, link \"%s\"</text>",
        link);
    add("<rect x='440' y='11' width='24' height='12' fill='%s'/>", PEER);
    add("<text x='470' y='21'>Another tool</text>");
    add("<rect x='610' y='14' width='24' height='%d' fill='%s'/>", THIN_BAR_HEIGHT, LOCAL);
    add("<text x='640' y='21'>The plain program on two local CPUs</text>");
  }

  private void add(String pattern, Object... values) {
    body.append(String.format(Locale.ROOT, pattern, values)).append('\n');
  }

  /** The applications of one kind. A dashed line marks the speed of the plain program. */
  private final class Panel {
    private final Kind kind;
    private final int left;
    private final int barsLeft;

    /** The speed at the end of the axis. Two hosts have twice the CPUs, but no faster memory. */
    private final int ideal;

    /** Where the next element goes. */
    private int top;

    Panel(Kind kind, int left, int top) {
      this.kind = kind;
      this.left = left;
      this.barsLeft = left + NAME_WIDTH;
      this.ideal = kind == Kind.MEMORY ? 1 : 2;
      this.top = top;
    }

    /** Returns where the panel ends. Without applications, it takes no room. */
    int draw() {
      List<Application> ranked =
          results.keySet().stream()
              .filter(application -> application.kind() == kind)
              .sorted(Comparator.comparingDouble(it -> -results.get(it).speedUp()))
              .toList();
      if (ranked.isEmpty()) {
        return top;
      }
      drawHeading();
      int firstRow = top;
      for (Application application : ranked) {
        drawRow(application);
      }
      add(
          "<path d='M%.1f %d V%d' stroke='black' stroke-dasharray='2'/>",
          barsLeft + length(1), firstRow - 3, top - 3);
      for (int speed = 0; speed <= ideal; speed++) {
        double x = barsLeft + length(speed);
        add("<text x='%.1f' y='%d' text-anchor='middle'>%d</text>", x, top + 9, speed);
      }
      return top + AXIS_HEIGHT;
    }

    private void drawHeading() {
      String measure =
          kind == Kind.MEMORY
              ? "Speed with half of it local; 1 is all local"
              : "Speed-up over one CPU";
      int x = left + MARGIN;
      add(
          "<text x='%d' y='%d' font-size='14' font-weight='bold'>%s</text>",
          x, top + 16, kind.title());
      add("<text x='%d' y='%d' fill='%s'>%s</text>", x, top + 31, PEER, measure);
      top += HEADING_HEIGHT;
    }

    private void drawRow(Application application) {
      Times times = results.get(application);
      String colour = isLoss(times) ? LOSS : GAIN;
      drawLabels(application.title(), "", times.speedUp(), "black");
      drawBar(times.speedUp(), BAR_HEIGHT, colour);
      if (times.peer().isPresent()) {
        PeerTime peer = times.peer().get();
        double speed = times.oneCpu() / peer.seconds();
        String name = application.peer().map(Peer::title).orElse("");
        drawLabels(name, peer.wasStopped() ? "under " : "", speed, PEER);
        drawBar(speed, BAR_HEIGHT, PEER);
      }
      if (times.twoCpus().isPresent()) {
        drawBar(times.oneCpu() / times.twoCpus().getAsDouble(), THIN_BAR_HEIGHT, LOCAL);
      }
      top += ROW_GAP;
    }

    /** A program that lacks memory cannot run plainly, so it loses only if swap is faster. */
    private boolean isLoss(Times times) {
      if (kind != Kind.MEMORY) {
        return times.speedUp() < 1;
      }
      return times.peer().filter(swap -> swap.seconds() < times.twoNodes()).isPresent();
    }

    /** Writes the name before the next bar, and its figure after it. */
    private void drawLabels(String name, String prefix, double speed, String colour) {
      int y = top + 11;
      add(
          "<text x='%d' y='%d' text-anchor='end' fill='%s'>%s</text>",
          barsLeft - 6, y, colour, name);
      double x = barsLeft + length(speed) + 4;
      // A figure that would cross the dashed line goes behind it.
      if (speed < 1 && length(1) - length(speed) < FIGURE_WIDTH) {
        x = barsLeft + length(1) + 4;
      }
      add("<text x='%.1f' y='%d' fill='%s'>%s%.2f</text>", x, y, colour, prefix, speed);
    }

    private void drawBar(double speed, int height, String colour) {
      add(
          "<rect x='%d' y='%d' width='%.1f' height='%d' fill='%s'/>",
          barsLeft, top, length(speed), height, colour);
      top += height + 1;
    }

    private double length(double speed) {
      return speed * AXIS_WIDTH / ideal;
    }
  }
}
