package bench.applications;

import java.io.File;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.stream.Collectors;

/** The command that runs an application, with or without SciFS. */
public final class Invocation {
  private final boolean isJava;

  /** The arguments of {@code java}, or a native program and its arguments. */
  private final List<String> words = new ArrayList<>();

  private int exitCode;

  /** Null unless the application has a {@link Peer}. */
  private Invocation forPeer;

  private Invocation(boolean isJava) {
    this.isJava = isJava;
  }

  static Invocation ofProgram(String program) {
    return new Invocation(false).with(program);
  }

  static Invocation ofClass(List<Path> classPath, String mainClass, String... jvmOptions) {
    String path =
        classPath.stream().map(Path::toString).collect(Collectors.joining(File.pathSeparator));
    // BBMap sizes its tables by the heap limit, whose default depends on the machine.
    return new Invocation(true)
        .with("-Xmx3g", "-Djava.awt.headless=true")
        .with((Object[]) jvmOptions)
        .with("-cp", path, mainClass);
  }

  /** Appends arguments. */
  Invocation with(Object... values) {
    for (Object value : values) {
      words.add(value.toString());
    }
    return this;
  }

  Invocation exitingWith(int code) {
    exitCode = code;
    return this;
  }

  /** Sets the command that does the same work with the application's {@link Peer}. */
  Invocation orWithPeer(Invocation invocation) {
    forPeer = invocation;
    return this;
  }

  /** Returns the command line for the application's {@link Peer}, whose daemons must run. */
  public List<String> peerCommand() {
    return forPeer.plainCommand();
  }

  /** Returns the exit code of a run that has succeeded. */
  public int exitCode() {
    return exitCode;
  }

  /** Returns the arguments of {@code scifs}, with options of its runtime. */
  public List<String> scifsArguments(String... options) {
    List<String> arguments = new ArrayList<>(List.of(isJava ? "java" : "spread"));
    arguments.addAll(List.of(options));
    if (!isJava) {
      arguments.add("--");
    }
    arguments.addAll(words);
    return arguments;
  }

  /** Returns the command line without SciFS. Java is the JDK that runs this process. */
  public List<String> plainCommand() {
    List<String> command = new ArrayList<>();
    if (isJava) {
      command.add(System.getProperty("java.home") + "/bin/java");
    }
    command.addAll(words);
    return command;
  }
}
