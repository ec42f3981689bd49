package bench.applications;

/** Where the parallelism of an application is, which decides how SciFS distributes it. */
public enum Kind {
  PROCESSES("Processes"),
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
