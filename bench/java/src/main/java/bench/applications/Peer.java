package bench.applications;

import java.util.Locale;

/** A tool that people use today for what SciFS does to an application. */
public enum Peer {
  DISTCC("distcc"),
  PARALLEL("GNU parallel"),
  DASK("Dask"),
  SWAP("swap");

  private final String title;

  Peer(String title) {
    this.title = title;
  }

  /** Returns the name as its authors spell it. */
  public String title() {
    return title;
  }

  /** Returns the name that two-nodes.sh uses. */
  public String label() {
    return name().toLowerCase(Locale.ROOT);
  }
}
