package bench.applications;

/** How an application creates its threads, which decides the runtime that distributes them. */
public enum Kind {
  THREADS("Threads"),
  OPENMP("OpenMP"),
  JAVA("Java");

  private final String title;

  Kind(String title) {
    this.title = title;
  }

  /** Returns the heading for such applications in a chart. */
  public String title() {
    return title;
  }
}
