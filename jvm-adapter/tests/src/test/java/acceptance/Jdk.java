package acceptance;

import java.io.File;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.TreeMap;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/** An installed JDK. */
record Jdk(int version, Path home) {
  /** Every JDK from version 17 in /usr/lib/jvm and the one that runs the tests, one per version. */
  static final List<Jdk> ALL = discover();

  static Jdk oldest() {
    return ALL.get(0);
  }

  static Jdk newest() {
    return ALL.get(ALL.size() - 1);
  }

  /** Cycles through the JDKs. */
  static Jdk at(int index) {
    return ALL.get(index % ALL.size());
  }

  /** Returns every JDK in a full run, and otherwise the one whose turn it is. */
  static List<Jdk> allOr(int index) {
    return Job.FULL ? ALL : List.of(at(index));
  }

  Path tool(String name) {
    return home.resolve("bin").resolve(name);
  }

  /** Returns the command for plain Java, whose output must not depend on what other JVMs lock. */
  List<Object> java() {
    return List.of(tool("java"), "-Xlog:perf+memops=off");
  }

  private static List<Jdk> discover() {
    Map<Integer, Jdk> found = new TreeMap<>();
    int own = Runtime.version().feature();
    found.put(own, new Jdk(own, Path.of(System.getProperty("java.home"))));
    for (File directory :
        Objects.requireNonNullElse(new File("/usr/lib/jvm").listFiles(), new File[0])) {
      Path home = directory.toPath();
      if (Files.isExecutable(home.resolve("bin/java")) && Files.exists(home.resolve("release"))) {
        Matcher version =
            Pattern.compile("JAVA_VERSION=\"(\\d+)").matcher(Job.read(home.resolve("release")));
        int feature = version.find() ? Integer.parseInt(version.group(1)) : 0;
        if (feature >= 17) {
          found.putIfAbsent(feature, new Jdk(feature, home));
        }
      }
    }
    System.out.println("Testing on " + found.values());
    return List.copyOf(found.values());
  }

  @Override
  public String toString() {
    return "JDK " + version;
  }
}
