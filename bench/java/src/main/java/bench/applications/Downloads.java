package bench.applications;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.LinkOption;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.stream.Stream;

/** Fetches jars from Debian and Maven Central into the work directory. Nothing is installed. */
final class Downloads {
  private static final String COPY_DEPENDENCIES =
      "org.apache.maven.plugins:maven-dependency-plugin:3.6.1:copy-dependencies";

  private static final String POM =
      """
      <project>
        <modelVersion>4.0.0</modelVersion>
        <groupId>org.scifs</groupId>
        <artifactId>download</artifactId>
        <version>0</version>
        <dependencies>
          <dependency>
            <groupId>%s</groupId>
            <artifactId>%s</artifactId>
            <version>%s</version>
            <classifier>%s</classifier>
          </dependency>
        </dependencies>
      </project>
      """;

  /** The coordinates of a jar in Maven Central. The main jar has an empty classifier. */
  record Artifact(String group, String name, String version, String classifier) {
    Artifact(String group, String name, String version) {
      this(group, name, version, "");
    }

    String baseName() {
      return name + "-" + version + (classifier.isEmpty() ? "" : "-" + classifier);
    }
  }

  private final WorkDirectory work;

  Downloads(WorkDirectory work) {
    this.work = work;
  }

  /** Returns the jars of these Debian packages, without those of their dependencies. */
  List<Path> debian(String... packages) throws IOException, InterruptedException {
    List<Path> jars = new ArrayList<>();
    for (String name : packages) {
      jars.addAll(files(work.cached(name, directory -> unpack(name, directory)), ".jar"));
    }
    return jars;
  }

  private static void unpack(String name, Path directory) throws IOException, InterruptedException {
    WorkDirectory.execute(directory, List.of("apt-get", "download", name));
    for (Path archive : files(directory, ".deb")) {
      WorkDirectory.execute(directory, List.of("dpkg", "-x", archive.toString(), "."));
    }
  }

  /** Returns the jars of an artifact and of its dependencies. */
  List<Path> maven(Artifact artifact) throws IOException, InterruptedException {
    return files(resolved(artifact), ".jar");
  }

  /** Returns the jar of the artifact itself. */
  Path mavenJar(Artifact artifact) throws IOException, InterruptedException {
    return resolved(artifact).resolve(artifact.baseName() + ".jar");
  }

  private Path resolved(Artifact artifact) throws IOException, InterruptedException {
    String pom =
        POM.formatted(artifact.group(), artifact.name(), artifact.version(), artifact.classifier());
    return work.cached(
        artifact.baseName(),
        directory -> {
          Files.writeString(directory.resolve("pom.xml"), pom);
          WorkDirectory.execute(
              directory,
              List.of("mvn", "--batch-mode", "--quiet", COPY_DEPENDENCIES, "-DoutputDirectory=."));
        });
  }

  private static List<Path> files(Path directory, String suffix) throws IOException {
    // Debian has several symbolic links to each jar, which would repeat it on the class path.
    try (Stream<Path> paths = Files.walk(directory)) {
      return paths
          .filter(path -> path.toString().endsWith(suffix))
          .filter(path -> Files.isRegularFile(path, LinkOption.NOFOLLOW_LINKS))
          .sorted()
          .toList();
    }
  }
}
