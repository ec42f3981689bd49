package bench.applications;

import static bench.applications.Kind.JAVA;
import static bench.applications.Kind.MEMORY;
import static bench.applications.Kind.PROCESSES;
import static bench.applications.Kind.THREADS;

import java.util.Locale;
import java.util.Optional;

/** The applications that are measured, and the output by which their runs are compared. */
public enum Application {
  /** A build of GoogleTest with g++. */
  MAKE("make", PROCESSES, Output.files("*.o")),
  /** Many runs of bzip2, which reads its input in small pieces. */
  XARGS("xargs", PROCESSES, Output.files(Output.STDOUT)),
  /** A pool of Python's multiprocessing. */
  POOL("Python pool", PROCESSES, Output.files(Output.STDOUT)),
  /** Workers of joblib, which all read one array. */
  JOBLIB("joblib", PROCESSES, Output.files(Output.STDOUT)),
  /** A compressor. */
  XZ("xz", THREADS, Output.files(Output.STDOUT)),
  /** Another compressor. */
  ZSTD("zstd", THREADS, Output.files(Output.STDOUT)),
  /** A counter of prime numbers. */
  PRIMESIEVE("primesieve", THREADS, Output.files(Output.STDOUT)),
  /** A video encoder. */
  X264("x264", THREADS, Output.files(Output.STDOUT)),
  /** A ray tracer. A comment in its image has the date. */
  POVRAY("POV-Ray", THREADS, Output.files("image.ppm").exceptLinesStartingWith("# Render Date")),
  /** An aligner of DNA reads. The PG header repeats the command line. */
  BWA("BWA", THREADS, Output.files(Output.STDOUT).exceptLinesStartingWith("@PG")),
  /** An aligner of proteins. It uses OpenMP. */
  MUSCLE("MUSCLE", THREADS, Output.files("aligned.fa")),
  /** The kernel of a simulation of neutron transport. It uses OpenMP. */
  XSBENCH("XSBench", THREADS, Output.files(Output.STDOUT).onlyLinesContaining("checksum")),
  /** A simulation of a shock wave. It uses OpenMP. */
  LULESH("LULESH", THREADS, Output.files(Output.STDOUT).onlyLinesContaining("Origin Energy")),
  /** A toolkit for images, which applies four filters. It uses OpenMP. */
  GRAPHICSMAGICK("GraphicsMagick", THREADS, Output.files("filtered.ppm")),
  /** A sort of random keys in C++. This and the next three belong to {@code scifs-bench memory}. */
  QUICKSORT("quicksort", MEMORY, Output.files(Output.STDOUT)),
  /** A clustering of points with scikit-learn. */
  KMEANS("k-means", MEMORY, Output.files(Output.STDOUT)),
  /** Joins and groupings of a table. */
  PANDAS("pandas", MEMORY, Output.files(Output.STDOUT)),
  /** Products of a sparse matrix of SciPy with a vector. */
  PAGERANK("PageRank", MEMORY, Output.files(Output.STDOUT)),
  /** A ray tracer. It compares its image with a reference image itself, and logs the result. */
  SUNFLOW(
      "Sunflow", JAVA, Output.files("{stdout,stderr}").onlyLinesContaining("Image check passed")),
  /**
   * An aligner of DNA reads. Its threads write in any order, and the PG header repeats the command
   * line.
   */
  BBMAP("BBMap", JAVA, Output.files("aligned.sam").exceptLinesStartingWith("@PG").inAnyOrder()),
  /** A filter that removes adapters and unreliable bases from DNA reads. */
  TRIMMOMATIC("Trimmomatic", JAVA, Output.files("trimmed.fq")),
  /** A toolkit for text, which trains a topic model. */
  MALLET("MALLET", JAVA, Output.files("topics.txt")),
  /** A toolkit for machine learning, which trains a random forest and prints how long it took. */
  WEKA("Weka", JAVA, Output.files(Output.STDOUT).exceptLinesStartingWith("Time")),
  /** A static analyzer of Java sources. The order of its findings depends on its threads. */
  PMD("PMD", JAVA, Output.files(Output.STDOUT).inAnyOrder()),
  /** A decompiler of Java classes. */
  VINEFLOWER("Vineflower", JAVA, Output.files("decompiled/**.java"));

  private final String title;
  private final Kind kind;
  private final Output output;

  Application(String title, Kind kind, Output output) {
    this.title = title;
    this.kind = kind;
    this.output = output;
  }

  /** Returns the name as its authors spell it. */
  public String title() {
    return title;
  }

  /** Returns what SciFS distributes for the application. */
  public Kind kind() {
    return kind;
  }

  /** Returns the part of the output that must equal that of the plain program. */
  public Output output() {
    return output;
  }

  /** Returns the tool that SciFS is compared with, if there is one for this application. */
  public Optional<Peer> peer() {
    return switch (this) {
      case MAKE -> Optional.of(Peer.DISTCC);
      case XARGS -> Optional.of(Peer.PARALLEL);
      case POOL, JOBLIB -> Optional.of(Peer.DASK);
      default -> kind == MEMORY ? Optional.of(Peer.SWAP) : Optional.empty();
    };
  }

  /** Returns whether the application has an input of this size. */
  public boolean supports(Size size) {
    return size == Size.SHORT || this != PMD && this != VINEFLOWER;
  }

  /** Returns the name that the command line and the report use. */
  public String label() {
    return name().toLowerCase(Locale.ROOT);
  }
}
