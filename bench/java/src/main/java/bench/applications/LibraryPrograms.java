package bench.applications;

import bench.libraries.LuceneSearch;
import java.io.File;
import java.io.IOException;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.stream.Collectors;

/**
 * Downloads a library and compiles the program that uses it.
 *
 * <p>Maven does not build these programs, so that the benchmark's jar neither contains nor depends
 * on their libraries. Smile, like Weka, is under the GPL. Each program also gets a class path of
 * its own, on which its library does not find the logger of another benchmark.
 */
public final class LibraryPrograms {
  private static final Path PROGRAMS = Path.of("bench/java/src/steady/java").toAbsolutePath();
  private static final Path HARNESS = Path.of("bench/java/src/main/java").toAbsolutePath();

  private final WorkDirectory work;

  /** Keeps everything that it downloads or generates in {@code work}. */
  public LibraryPrograms(WorkDirectory work) {
    this.work = work;
  }

  /** Returns how to start the program of a library, so that it repeats its round for some time. */
  public Invocation prepare(Library library, int seconds) throws IOException, InterruptedException {
    List<Path> jars = new Downloads(work).maven(library.artifact());
    List<Path> classPath = new ArrayList<>(List.of(compile(library, jars)));
    classPath.addAll(jars);
    Invocation invocation = Invocation.ofClass(classPath, library.mainClass()).with(seconds);
    if (library == Library.LUCENE) {
      invocation.with(
          work.cached(library.artifact().baseName() + "-index", LuceneSearch::createIndex));
    }
    return invocation;
  }

  /** Returns the directory of the classes. It is not cached, because the sources can change. */
  private Path compile(Library library, List<Path> jars) throws IOException, InterruptedException {
    Path classes = work.runs(library.label() + "-classes");
    Path source = PROGRAMS.resolve(library.mainClass().replace('.', '/') + ".java");
    List<String> javac = new ArrayList<>(List.of(System.getProperty("java.home") + "/bin/javac"));
    javac.addAll(List.of("--release", "17", "-proc:none", "-d", classes.toString()));
    javac.addAll(List.of("--class-path", searchPath(jars)));
    javac.addAll(List.of("--source-path", searchPath(List.of(PROGRAMS, HARNESS))));
    javac.add(source.toString());
    WorkDirectory.execute(classes, javac);
    return classes;
  }

  private static String searchPath(List<Path> entries) {
    return entries.stream().map(Path::toString).collect(Collectors.joining(File.pathSeparator));
  }
}
