package acceptance;

import static org.junit.jupiter.api.Assertions.assertEquals;

import com.sun.security.auth.module.UnixSystem;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.atomic.AtomicInteger;

/**
 * A cluster of simulated machines, on which an ordinary user runs jobs. They are hosts of {@code
 * tests/hosts/hosts.sh}, each with a {@code /mnt} of its own. Only the first has the applications.
 * All tests share one cluster, which ends with their JVM.
 */
final class Machines {
  /** The ranks of one job. Closing it ends them. */
  record Ranks(List<Job> launchers) implements AutoCloseable {
    Job first() {
      return launchers.get(0);
    }

    /** Returns the result of rank 0, and checks that the others have not failed on their own. */
    Job.Result await() throws InterruptedException {
      Job.Result result = first().await();
      for (Job other : launchers.subList(1, launchers.size())) {
        Job.Result ended = other.await();
        // The errors of other JVMs are often the cause.
        assertEquals(0, ended.exitCode(), () -> result + "\n" + ended);
      }
      return result;
    }

    @Override
    public void close() throws IOException {
      for (Job launcher : launchers) {
        launcher.close();
      }
    }
  }

  /** The working directory and the variables of rank 0. Only the first machine has them. */
  record Environment(String directory, List<String> variables) {}

  static final int COUNT = 3;

  /** The ID of the fixture's user alice. */
  static final int USER = 4242;

  /** The class path of the programs in this module. */
  static final String TEST_CLASSES = "/mnt/tests:/mnt/api";

  static final String LIBRARIES = "/mnt/libraries/*";

  /** The optimizing compiler would use most of the processor time of a short program. */
  static final List<String> SHORT_RUN = Job.FULL ? List.of() : List.of("-XX:TieredStopAtLevel=1");

  /** Restores HotSpot's own thresholds, so that C2 compiles the loops of a short test. */
  static final List<String> EARLY_C2 =
      List.of(
          "-XX:Tier4InvocationThreshold=5000",
          "-XX:Tier4MinInvocationThreshold=600",
          "-XX:Tier4CompileThreshold=15000",
          "-XX:Tier4BackEdgeThreshold=40000",
          "-XX:+UseProfiledLoopPredicate");

  static final Path ADAPTER = Path.of("..").toAbsolutePath().normalize();

  /** Takes the machine's number, the secret, and pairs of a source and its path below /mnt. */
  private static final String INSTALL =
      """
      mount -t tmpfs -o mode=755 none /mnt
      cd /mnt
      mkdir dsm home machine
      echo "machine $1" >machine/name
      (umask 077; echo "$2" >secret)
      shift 2
      while [ $# -gt 0 ]; do
          mkdir -p "$(dirname "$2")"
          cp -rLT "$1" "$2"
          shift 2
      done
      chown -R alice: .
      """;

  private static Machines shared;

  /** It removes the hosts when its standard input is closed. */
  private final Process fixture;

  /** The path of the fixture's program {@code on}. */
  private final String on;

  private final AtomicInteger jobs = new AtomicInteger();
  private final AtomicInteger directories = new AtomicInteger();

  private Machines() throws IOException {
    List<String> command = new ArrayList<>();
    command.add(ADAPTER.resolveSibling("tests/hosts/hosts.sh").toString());
    command.addAll(List.of("--serve", "--hosts", "" + COUNT));
    // A JDK may be in a home directory.
    for (Jdk jdk : Jdk.ALL) {
      command.addAll(List.of("--share", jdk.home().toString()));
    }
    fixture = new ProcessBuilder(command).redirectError(ProcessBuilder.Redirect.INHERIT).start();
    on = fixture.inputReader().readLine();
    if (on == null) {
      throw new IOException("the hosts did not start; see the standard error");
    }
  }

  static synchronized Machines get() throws Exception {
    assertEquals(0, new UnixSystem().getUid(), "only root can create the machines and their users");
    if (shared == null) {
      Machines machines = new Machines();
      machines.boot();
      shared = machines;
    }
    return shared;
  }

  private void boot() throws Exception {
    String secret = UUID.randomUUID().toString();
    Map<String, Path> installation = installation();
    for (int machine = 0; machine < COUNT; machine++) {
      Map<String, Path> files = new LinkedHashMap<>(installation);
      if (machine == 0) {
        files.putAll(applications());
      }
      install(machine, secret, files);
      mountNode(machine);
    }
  }

  private void install(int machine, String secret, Map<String, Path> files) throws Exception {
    List<Object> script =
        new ArrayList<>(List.of("sh", "-ec", INSTALL, "install", machine, secret));
    // The host's own directories may hide a source, so it is read as this process sees it.
    String root = "/proc/" + ProcessHandle.current().pid() + "/root";
    for (Map.Entry<String, Path> file : files.entrySet()) {
      script.addAll(List.of(root + file.getValue().toRealPath(), file.getKey()));
    }
    Job.run(Jdk.oldest(), on, "--root", machine, script).assertExit(0);
  }

  private void mountNode(int machine) throws Exception {
    String options =
        "listen=10.77.0.%d:7000,name=machine%d,secret=/mnt/secret,memory=2G"
            .formatted(machine + 1, machine);
    if (machine > 0) {
      options += ",join=10.77.0.1:7000";
    }
    run(machine, Jdk.oldest(), "/mnt/bin/scifs", "/mnt/dsm", "-o", options).assertExit(0);
  }

  /** Returns the files that every machine has, by their paths below {@code /mnt}. */
  private static Map<String, Path> installation() throws Exception {
    Path scifs = Path.of(Job.scifs()).toAbsolutePath();
    Map<String, Path> files = new LinkedHashMap<>();
    files.put("bin/scifs", scifs);
    files.put("bin/libscifs_jvm.so", scifs.resolveSibling("libscifs_jvm.so"));
    files.put("bin/scifs-jvm.jar", ADAPTER.resolve("agent/target/scifs-jvm.jar"));
    files.put("connections.lua", ADAPTER.resolve("tests/src/test/resources/connections.lua"));
    // Each machine would otherwise instrument each JDK again.
    for (Jdk jdk : Jdk.ALL) {
      Job.distributed(jdk, 1, "-version").assertExit(0);
    }
    if (Files.exists(Job.CACHE)) {
      files.put("home/.cache/scifs/jvm", Job.CACHE);
    }
    return files;
  }

  private static Map<String, Path> applications() {
    return Map.of(
        "tests", ADAPTER.resolve("tests/target/classes"),
        "api", ADAPTER.resolve("api/target/classes"),
        "libraries", ADAPTER.resolve("applications/libraries/target/lib"),
        "scripts", ADAPTER.resolve("applications/libraries/src/main/scripts"),
        "shop.jar", ADAPTER.resolve("applications/spring-boot/target/shop.jar"),
        "search.jar", ADAPTER.resolve("../examples/search/target/search.jar"),
        "docs", ADAPTER.resolve("../docs"));
  }

  /** Returns the arguments of {@code java} that run a class of this module. */
  static List<String> program(Class<?> main, String... args) {
    List<String> arguments = new ArrayList<>(List.of("-cp", TEST_CLASSES, main.getName()));
    arguments.addAll(List.of(args));
    return arguments;
  }

  /** Starts a command as the given user. It may begin with assignments to variables. */
  Job startAs(int user, int machine, Jdk jdk, Object... command) throws IOException {
    return new Job(
        jdk,
        List.of(on, "--root", machine),
        List.of("setpriv", "--reuid=" + user, "--regid=" + user, "--clear-groups"),
        List.of("env", "--ignore-environment", "--chdir=/tmp"),
        List.of("PATH=/usr/bin:/bin", "HOME=/mnt/home", "SCIFS_RUNTIME_DIR=/tmp/run"),
        List.of("JAVA_HOME=" + jdk.home(), "SCIFS_JVM_LEARN=0", "SCIFS_JVM_TASKS=" + Job.TASKS),
        List.of(command));
  }

  Job.Result runAs(int user, int machine, Jdk jdk, Object... command) throws Exception {
    try (Job job = startAs(user, machine, jdk, command)) {
      return job.await();
    }
  }

  Job.Result run(int machine, Jdk jdk, Object... command) throws Exception {
    return runAs(USER, machine, jdk, command);
  }

  /** Returns an environment with a directory that no other test uses. */
  Environment newEnvironment(String... variables) {
    return new Environment("/mnt/home/work" + directories.incrementAndGet(), List.of(variables));
  }

  /** Runs plain {@code java} where rank 0 would run. */
  Job.Result plain(Jdk jdk, Environment environment, Object... arguments) throws Exception {
    return run(0, jdk, inEmptyDirectory(environment), jdk.java(), List.of(arguments));
  }

  /** Starts a job in which all ranks have the same arguments. */
  Ranks launch(Jdk jdk, int size, Object... arguments) throws Exception {
    return launch(jdk, size, newEnvironment(), List.of(arguments), List.of(arguments));
  }

  /** Starts a job in which only rank 0 has the given environment. */
  Ranks launch(Jdk jdk, int size, Environment environment, List<?> first, List<?> others)
      throws Exception {
    String name = "job" + jobs.incrementAndGet();
    List<Job> launchers = new ArrayList<>();
    for (int rank = 0; rank < size; rank++) {
      List<?> launcher =
          List.of(
              List.of("/mnt/bin/scifs", "java", "--mount", "/mnt/dsm"),
              List.of("--job", name, "--rank", rank, "--size", size));
      launchers.add(
          rank == 0
              ? startAs(USER, rank, jdk, inEmptyDirectory(environment), launcher, first)
              : startAs(USER, rank, jdk, launcher, others));
    }
    return new Ranks(launchers);
  }

  /** Empties the directory, and returns the prefix of a command that runs in it. */
  private List<?> inEmptyDirectory(Environment environment) throws Exception {
    String directory = environment.directory();
    run(0, Jdk.oldest(), "sh", "-c", "rm -rf $0 && mkdir $0", directory).assertExit(0);
    return List.of("env", "--chdir=" + directory, environment.variables());
  }
}
