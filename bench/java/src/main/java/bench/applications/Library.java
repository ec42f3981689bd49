package bench.applications;

import bench.applications.Downloads.Artifact;
import java.util.Locale;

/** The libraries whose steady state is measured, each in its last release that runs on JDK 17. */
public enum Library {
  /** Numerical loops that call small methods. */
  MATH("ValueAtRisk", new Artifact("org.apache.commons", "commons-math3", "3.6.1")),
  /** Searches in a large graph of shared objects. */
  JGRAPHT("ShortestPaths", new Artifact("org.jgrapht", "jgrapht-core", "1.5.3")),
  /** Queries on a mapped index. The version must be that of pom.xml, which writes the index. */
  LUCENE("QueryBatches", new Artifact("org.apache.lucene", "lucene-core", "9.12.3")),
  /** Machine learning in a parallel stream. */
  SMILE("ForestTraining", new Artifact("com.github.haifengl", "smile-core", "3.1.1")),
  /** A constraint solver, whose tasks change many objects that another thread has created. */
  CHOCO("GolombRulers", new Artifact("org.choco-solver", "choco-solver", "6.0.2")),
  /** A genetic algorithm with short tasks. */
  JENETICS("TradingRules", new Artifact("io.jenetics", "jenetics", "7.2.0"));

  private final String workload;
  private final Artifact artifact;

  Library(String workload, Artifact artifact) {
    this.workload = workload;
    this.artifact = artifact;
  }

  String mainClass() {
    return "bench.libraries." + workload;
  }

  Artifact artifact() {
    return artifact;
  }

  /** Returns the name that the command line and the report use. */
  public String label() {
    return name().toLowerCase(Locale.ROOT);
  }
}
