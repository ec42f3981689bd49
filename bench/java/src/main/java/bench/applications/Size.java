package bench.applications;

/** How much work an application is given. */
public enum Size {
  /** A few seconds in plain Java, of which start-up and compilation are a large part. */
  SHORT,
  /** Four to ten times as much work, so that start-up and compilation matter less. */
  LONG;

  int choose(int ifShort, int ifLong) {
    return this == SHORT ? ifShort : ifLong;
  }
}
