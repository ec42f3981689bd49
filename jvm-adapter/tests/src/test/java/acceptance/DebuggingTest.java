package acceptance;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.List;
import org.junit.jupiter.api.Test;
import scenarios.Debugger;
import scenarios.Stuck;

/** The user of a job, and nobody else, can inspect all of its JVMs from the first machine. */
@Rotating
class DebuggingTest {
  private static final List<String> PROGRAM = Machines.program(Stuck.class, "ticking");
  private static final int STRANGER = Machines.USER - 1;

  /** Sends the greeting of JDWP to the agent's own socket, and prints the answer. */
  private static final String GREET_AGENT =
      """
      import re, socket
      agent = socket.socket(socket.AF_UNIX)
      agent.connect("\\0" + re.search(r"@(scifs-debug-\\S+)", open("/proc/net/unix").read())[1])
      try:
          agent.sendall(b"JDWP-Handshake")
          print(agent.recv(14).decode() or "refused")
      except ConnectionError:
          print("refused")
      """;

  @Test
  void sigquitPrintsTheThreadsOfAllJvms() throws Exception {
    try (Machines.Ranks job = Machines.get().launch(Jdk.newest(), 2, PROGRAM)) {
      job.first().awaitOutput("ready");
      job.first().requestThreadDump();
      job.first().awaitOutput("scenarios.Stuck.ticking(");
      String dumps = job.first().awaitOutput("scenarios.Stuck.tick(");
      long pid = job.launchers().get(1).jvm().pid();
      assertTrue(dumps.contains("Threads of rank 1 (pid " + pid), dumps);
    }
  }

  @Test
  void onlyTheJobsUserCanDebugAnyRank() throws Exception {
    Machines machines = Machines.get();
    for (Jdk jdk : Jdk.allOr(0)) {
      try (Machines.Ranks job = machines.launch(jdk, 2, "--debug", 5005, PROGRAM)) {
        job.first().awaitOutput("ready");
        assertEquals(List.of("127.0.0.1:5005", "127.0.0.1:5006"), listeningPorts(0));
        assertEquals(List.of(), listeningPorts(1));

        List<?> intruder = List.of(jdk.java(), Machines.program(Debugger.class, "5006"));
        Job.Result refused = machines.runAs(STRANGER, 0, jdk, intruder).assertExit(1);
        assertTrue(refused.err().contains("Debugger.attach"), refused::toString);
        for (int machine = 0; machine < 2; machine++) {
          assertEquals("refused\n", greetAgent(STRANGER, machine));
          assertEquals("JDWP-Handshake\n", greetAgent(Machines.USER, machine));
        }

        // The last session shows that a debugger can return.
        List<String> debugger = Machines.program(Debugger.class, "5005", "5006", "5006");
        assertEquals(
            "5005: no ticker\n5006: ticker calls tick[42]\n5006: ticker calls tick[42]\n",
            machines.run(0, jdk, jdk.java(), debugger).assertExit(0).out());
      }
    }
  }

  private static String greetAgent(int user, int machine) throws Exception {
    return Machines.get()
        .runAs(user, machine, Jdk.oldest(), "python3", "-c", GREET_AGENT)
        .assertExit(0)
        .out();
  }

  /** Lists a machine's TCP listeners, except for that of its node. */
  private static List<String> listeningPorts(int machine) throws Exception {
    Job.Result sockets =
        Machines.get().run(machine, Jdk.oldest(), "ss", "-Hltn", "sport != 7000").assertExit(0);
    return sockets.out().lines().map(line -> line.split("\\s+")[3]).sorted().toList();
  }
}
