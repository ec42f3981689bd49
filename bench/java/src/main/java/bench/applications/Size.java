package bench.applications;

/** How much work an application is given. */
public enum Size {
  /** A few seconds on one CPU, of which start-up and compilation are a large part. */
  SHORT,
  /** About a minute on one CPU. */
  LONG;

  int choose(int ifShort, int ifLong) {
    return this == SHORT ? ifShort : ifLong;
  }
}
