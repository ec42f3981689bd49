package bench.applications;

/** What an application has that SciFS can distribute. */
public enum Kind {
  PROCESSES("Processes"),
  THREADS("Threads and OpenMP"),
  MEMORY("Memory"),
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
