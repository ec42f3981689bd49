package bench;

import com.sun.security.auth.module.UnixSystem;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;

/** The user as whom the measured programs run. */
final class User {
  /** Whoever has started the benchmark. */
  static final User CALLER = new User(null);

  /** The user and group ID of alice, who has an account on the hosts of tests/hosts/hosts.sh. */
  private static final int ALICE = 4242;

  /** Null for the caller, who keeps the present identity and environment. */
  private final Path home;

  private User(Path home) {
    this.home = home;
  }

  static boolean isCallerRoot() {
    return new UnixSystem().getUid() == 0;
  }

  /**
   * Returns alice if the caller is root, because most users of SciFS lack root's privileges. Root
   * remains the user if alice cannot reach the files, and the report then says so.
   */
  static User ordinary(Options options, Report report) throws IOException, InterruptedException {
    if (!isCallerRoot()) {
      return CALLER;
    }
    User alice = new User(Files.createDirectories(options.work().toAbsolutePath().resolve("home")));
    alice.own(alice.home);
    List<String> probe = List.of("env", "--chdir=" + alice.home, options.scifs(), "--version");
    ProcessBuilder builder = new ProcessBuilder(alice.command(probe)).inheritIO();
    if (builder.redirectOutput(ProcessBuilder.Redirect.DISCARD).start().waitFor() == 0) {
      report.addNote("the programs run as the ordinary user %d", ALICE);
      return alice;
    }
    String warning = "the programs run as root, because other users cannot reach scifs or --work";
    System.err.println("  " + warning);
    report.addNote(warning);
    return CALLER;
  }

  /** Lets this user write to a file or directory that the caller has made. */
  void own(Path path) throws IOException {
    if (this != CALLER) {
      Files.setAttribute(path, "unix:uid", ALICE);
    }
  }

  /** Returns a command that runs a program as this user on this machine. */
  List<String> command(List<String> program) {
    List<String> command = environment();
    if (this != CALLER) {
      command.addAll(List.of("setpriv", "--reuid=" + ALICE, "--regid=" + ALICE, "--clear-groups"));
    }
    command.addAll(program);
    return command;
  }

  /** Returns a command that makes two-nodes.sh run its job as this user. */
  List<String> commandOfScript(String script, List<String> arguments) {
    List<String> command = environment();
    command.add(script);
    if (this != CALLER) {
      command.addAll(List.of("--user", "" + ALICE));
    }
    command.addAll(arguments);
    return command;
  }

  /** Returns the first words of a command, which keep it from using root's directories. */
  private List<String> environment() {
    List<String> words = new ArrayList<>();
    if (this != CALLER) {
      words.addAll(List.of("env", "--unset=XDG_CACHE_HOME", "--unset=XDG_RUNTIME_DIR"));
      words.addAll(List.of("HOME=" + home, "USER=alice", "LOGNAME=alice"));
    }
    return words;
  }
}
