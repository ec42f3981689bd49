package bench;

import bench.applications.Application;
import bench.applications.Kind;
import bench.applications.Library;
import bench.applications.Size;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Iterator;
import java.util.List;
import java.util.Optional;
import java.util.stream.Collectors;

/** The command line of {@link Main}. */
record Options(
    String scifs,
    boolean json,
    List<String> benchmarks,
    Path work,
    List<Application> applications,
    List<Library> libraries,
    boolean speedUp,
    String link,
    Path chart,
    List<String> memoryOptions,
    int rounds,
    int seconds,
    int timeoutSeconds) {
  private static final List<String> BENCHMARKS =
      List.of(
          "applications",
          "long",
          "steady",
          "programs",
          "scaling",
          "barriers",
          "matrix",
          "map",
          "call",
          "allocation",
          "reads",
          "queries",
          "stream",
          "log",
          "startup");
  private static final List<String> LINKS = List.of("loopback", "lan", "slow");
  private static final String DEFAULT_WORK = "target/bench-applications";
  private static final int DEFAULT_TIMEOUT_SECONDS = 600;

  /** The first run of an application rewrites its classes. The median of three leaves it out. */
  private static final int DEFAULT_ROUNDS = 3;

  /** On one CPU, plain Java needs over ten seconds to compile Lucene. */
  private static final int DEFAULT_SECONDS = 20;

  static String usage() {
    String applications =
        Arrays.stream(Application.values())
            .map(Application::label)
            .collect(Collectors.joining(","));
    String libraries =
        Arrays.stream(Library.values()).map(Library::label).collect(Collectors.joining(","));
    return """
    usage: scifs-bench.jar --scifs BINARY [--json] [OPTION]... [BENCHMARK]...
    benchmarks: %s
    options of the benchmarks applications and long:
      --only NAMES       some of %s
      --speed-up         compare one CPU with two CPUs, and with two nodes of one CPU each;
                         this includes the native applications
      --link NAME        the same, over loopback (the default), lan or slow
      --chart FILE.svg   draw the speed-ups, and keep their times in FILE.tsv;
                         applications that this run does not select stay in both
      --memory WORD      pass a word, such as --size=1G, to scifs-bench memory; repeatable
      --rounds N         how often to run each application in each way (default: %d)
      --timeout SECONDS  the limit for one run (default: %d)
      --work DIR         where to keep downloads, inputs and output (default: %s)
    options of the benchmark steady, besides --link, --rounds, --timeout and --work:
      --only NAMES       some of %s
      --seconds N        how long each run repeats its work (default: %d)
    """
        .formatted(
            String.join(" ", BENCHMARKS),
            applications,
            DEFAULT_ROUNDS,
            DEFAULT_TIMEOUT_SECONDS,
            DEFAULT_WORK,
            libraries,
            DEFAULT_SECONDS);
  }

  /** Throws {@link IllegalArgumentException}, with a message for the user, if a word is invalid. */
  static Options parse(String[] args) {
    String scifs = null;
    boolean json = false;
    List<String> benchmarks = new ArrayList<>();
    Path work = Path.of(DEFAULT_WORK);
    List<Application> only = new ArrayList<>();
    List<Library> onlyLibraries = new ArrayList<>();
    boolean speedUp = false;
    String link = "loopback";
    Path chart = null;
    List<String> memoryOptions = new ArrayList<>();
    int rounds = DEFAULT_ROUNDS;
    int seconds = DEFAULT_SECONDS;
    int timeoutSeconds = DEFAULT_TIMEOUT_SECONDS;
    Iterator<String> words = List.of(args).iterator();
    while (words.hasNext()) {
      String word = words.next();
      switch (word) {
        case "--scifs" -> scifs = program(value(word, words));
        case "--json" -> json = true;
        case "--work" -> work = Path.of(value(word, words));
        case "--only" -> {
          for (String label : value(word, words).split(",", -1)) {
            library(label).ifPresentOrElse(onlyLibraries::add, () -> only.add(application(label)));
          }
        }
        case "--speed-up" -> speedUp = true;
        case "--link" -> {
          link = link(value(word, words));
          speedUp = true;
        }
        case "--chart" -> {
          chart = chart(value(word, words));
          speedUp = true;
        }
        case "--memory" -> memoryOptions.add(value(word, words));
        case "--rounds" -> rounds = positiveValue(word, words);
        case "--seconds" -> seconds = positiveValue(word, words);
        case "--timeout" -> timeoutSeconds = positiveValue(word, words);
        default -> benchmarks.add(benchmark(word));
      }
    }
    if (scifs == null) {
      throw new IllegalArgumentException("--scifs is required");
    }
    List<Application> applications =
        only.isEmpty() ? defaultApplications(speedUp) : only.stream().distinct().toList();
    List<Library> libraries =
        onlyLibraries.isEmpty()
            ? List.of(Library.values())
            : onlyLibraries.stream().distinct().toList();
    if (!onlyLibraries.isEmpty()) {
      if (benchmarks.isEmpty()) {
        benchmarks.add("steady");
      }
      if (!only.isEmpty() || !benchmarks.equals(List.of("steady"))) {
        throw new IllegalArgumentException("libraries can be selected only for steady alone");
      }
    }
    if (benchmarks.contains("steady") && !only.isEmpty()) {
      throw new IllegalArgumentException("steady runs libraries, not " + only.get(0).label());
    }
    if (benchmarks.isEmpty() && speedUp) {
      benchmarks.add("long");
    }
    if (benchmarks.contains("long") && !benchmarks.contains("applications")) {
      for (Application application : only) {
        if (!application.supports(Size.LONG)) {
          throw new IllegalArgumentException(application.label() + " has no long run");
        }
      }
    }
    if (benchmarks.isEmpty()) {
      // A user who selects applications does not want to wait for the other benchmarks.
      benchmarks.addAll(only.isEmpty() ? BENCHMARKS : List.of("applications", "long"));
    }
    if (benchmarks.contains("steady") && seconds >= timeoutSeconds) {
      throw new IllegalArgumentException("--timeout must be longer than --seconds");
    }
    return new Options(
        scifs,
        json,
        benchmarks,
        work,
        applications,
        libraries,
        speedUp,
        link,
        chart,
        memoryOptions,
        rounds,
        seconds,
        timeoutSeconds);
  }

  /** Without a CPU for each node, a native program could use both and never leave rank 0. */
  private static List<Application> defaultApplications(boolean speedUp) {
    return Arrays.stream(Application.values())
        .filter(application -> speedUp || application.kind() == Kind.JAVA)
        .toList();
  }

  private static Path chart(String name) {
    Path chart = Path.of(name).toAbsolutePath();
    if (!name.endsWith(".svg") || !Files.isDirectory(chart.getParent())) {
      throw new IllegalArgumentException(
          "--chart needs a name like chart.svg in a directory that exists");
    }
    return chart;
  }

  private static String value(String option, Iterator<String> words) {
    if (!words.hasNext()) {
      throw new IllegalArgumentException(option + " needs a value");
    }
    return words.next();
  }

  private static int positiveValue(String option, Iterator<String> words) {
    String value = value(option, words);
    if (!value.matches("[1-9][0-9]{0,8}")) {
      throw new IllegalArgumentException(option + " needs a positive number, not " + value);
    }
    return Integer.parseInt(value);
  }

  private static String program(String name) {
    // Applications run in directories of their own, where a relative path would be wrong.
    return name.contains("/") ? Path.of(name).toAbsolutePath().toString() : name;
  }

  private static String link(String name) {
    if (!LINKS.contains(name)) {
      throw new IllegalArgumentException("unknown link: " + name);
    }
    return name;
  }

  private static String benchmark(String name) {
    if (!BENCHMARKS.contains(name)) {
      throw new IllegalArgumentException("unknown benchmark or option: " + name);
    }
    return name;
  }

  private static Optional<Library> library(String label) {
    return Arrays.stream(Library.values()).filter(it -> it.label().equals(label)).findAny();
  }

  private static Application application(String label) {
    for (Application application : Application.values()) {
      if (application.label().equals(label)) {
        return application;
      }
    }
    throw new IllegalArgumentException("unknown application or library: " + label);
  }
}
