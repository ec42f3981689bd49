package bench.applications;

import java.io.File;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.stream.Collectors;

/** The arguments that make {@code java} or {@code scifs java} run an application. */
public final class Invocation {
  private final List<String> arguments = new ArrayList<>();

  Invocation(List<Path> classPath, String mainClass, String... jvmOptions) {
    // BBMap sizes its tables by the heap limit, whose default depends on the machine.
    arguments.add("-Xmx3g");
    arguments.add("-Djava.awt.headless=true");
    arguments.addAll(List.of(jvmOptions));
    arguments.add("-cp");
    arguments.add(
        classPath.stream().map(Path::toString).collect(Collectors.joining(File.pathSeparator)));
    arguments.add(mainClass);
  }

  /** Appends arguments for the main class. */
  Invocation with(Object... values) {
    for (Object value : values) {
      arguments.add(value.toString());
    }
    return this;
  }

  /** Returns the whole command line, which starts with {@code launcher}. */
  public List<String> command(List<String> launcher) {
    List<String> command = new ArrayList<>(launcher);
    command.addAll(arguments);
    return command;
  }

  /** Returns the command line for a plain JVM of the JDK that runs this process. */
  public List<String> plainCommand() {
    return command(List.of(System.getProperty("java.home") + "/bin/java"));
  }
}
