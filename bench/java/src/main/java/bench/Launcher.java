package bench;

import bench.applications.Invocation;
import bench.applications.Output;
import bench.applications.Peer;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.concurrent.TimeUnit;
import java.util.stream.Stream;

/** Runs programs with and without SciFS, on chosen CPUs and within the time limit. */
final class Launcher {
  private static final String SCRIPT = Path.of("bench/two-nodes.sh").toAbsolutePath().toString();

  /** A run has failed, exceeded the time limit or produced the wrong output. */
  static final class FailedRun extends Exception {
    private static final long serialVersionUID = 1;

    FailedRun(String reason) {
      super(reason);
    }
  }

  private final Options options;
  private final User user;

  Launcher(Options options, User user) {
    this.options = options;
    this.user = user;
  }

  /** Returns the command for a job whose nodes all share the CPUs of this machine. */
  List<String> onLocalNodes(int nodes, Invocation invocation) {
    return join(invocation.scifsArguments("--nodes", "" + nodes), options.scifs());
  }

  /** Returns the command for a job on two hosts with one CPU each. */
  List<String> onTwoHosts(Invocation invocation) {
    List<String> job = join(invocation.scifsArguments(), "--link", options.link(), options.scifs());
    return user.commandOfScript(SCRIPT, job);
  }

  /** Returns the command that does the same work on the same hosts with a peer instead of SciFS. */
  List<String> withPeer(Peer peer, Invocation invocation) {
    List<String> job =
        join(invocation.peerCommand(), "--link", options.link(), "--peer", peer.label());
    return user.commandOfScript(SCRIPT, job);
  }

  /** Confines a command to a list of CPUs, such as {@code 0,1}. */
  static List<String> onCpus(String cpus, List<String> command) {
    return join(command, "taskset", "--cpu-list", cpus);
  }

  private static List<String> join(List<String> rest, String... first) {
    return Stream.concat(Stream.of(first), rest.stream()).toList();
  }

  /** Measures the round trip between the two hosts, and adds it to a report. */
  void reportRoundTrip(Report report) throws IOException, InterruptedException {
    Process process =
        new ProcessBuilder(SCRIPT, "--link", options.link(), "--round-trip")
            .redirectError(ProcessBuilder.Redirect.INHERIT)
            .start();
    String roundTrip = process.inputReader().readLine();
    if (process.waitFor() != 0) {
      throw new IOException("cannot measure the round trip; see the standard error");
    }
    report.addNote("link %s: a round trip takes %s", options.link(), roundTrip);
  }

  /** Runs a command in a directory, and returns the seconds from its start to its exit. */
  double time(List<String> command, int exitCode, Path directory)
      throws IOException, InterruptedException, FailedRun {
    user.own(directory);
    // A program may open its output again, for example as /dev/stdout.
    user.own(Files.write(directory.resolve(Output.STDOUT), new byte[0]));
    user.own(Files.write(directory.resolve(Output.STDERR), new byte[0]));
    Files.writeString(directory.resolve("command"), String.join(" ", command) + "\n");
    ProcessBuilder builder =
        new ProcessBuilder(command)
            .directory(directory.toFile())
            .redirectOutput(directory.resolve(Output.STDOUT).toFile())
            .redirectError(directory.resolve(Output.STDERR).toFile());
    builder.environment().put("JAVA_HOME", System.getProperty("java.home"));
    // Chatty threads would stay on rank 0 after the first round, which hides their cost.
    builder.environment().put("SCIFS_JVM_LEARN", "0");
    long start = System.nanoTime();
    Process process = builder.start();
    process.getOutputStream().close();
    if (!process.waitFor(options.timeoutSeconds(), TimeUnit.SECONDS)) {
      Main.terminate(process.toHandle());
      throw new FailedRun("timed out after " + options.timeoutSeconds() + " s");
    }
    double elapsed = (System.nanoTime() - start) / 1e9;
    if (process.exitValue() != exitCode) {
      throw new FailedRun("exit code " + process.exitValue());
    }
    return elapsed;
  }
}
