package scifs.jvm;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.PrintWriter;
import java.io.StringWriter;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Deque;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import java.util.TreeSet;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import java.util.spi.ToolProvider;
import org.junit.jupiter.api.Test;
import scifs.jvm.image.ImageParts;

/** The agent's packages depend on each other in one direction, as jdeps sees them. */
class LayeringTest {
  private static final String PREFIX = "scifs.jvm.";

  /** A package may use only those before it. The last one is that of {@link Agent}. */
  private static final List<String> LAYERS =
      List.of(
          "patch",
          "rewrite",
          "runtime",
          "runtime.heap",
          "runtime.object",
          "runtime.type",
          "runtime.monitor",
          "runtime.symbol",
          "runtime.mirror",
          "runtime.barrier",
          "runtime.jdk",
          "job",
          "gateway",
          "image",
          "");

  /** For each top-level class, the others that it or its nested classes use. */
  private static final Map<String, Set<String>> USES = readDependencies();

  private static Map<String, Set<String>> readDependencies() {
    StringWriter output = new StringWriter();
    PrintWriter writer = new PrintWriter(output, true);
    String classes = ImageParts.agentDirectory().toString();
    ToolProvider jdeps = ToolProvider.findFirst("jdeps").orElseThrow();
    int status = jdeps.run(writer, writer, "-verbose:class", "-filter:none", classes);
    assertEquals(0, status, output::toString);

    String className = Pattern.quote(PREFIX) + "([\\w.]+)\\S*";
    Matcher edge = Pattern.compile(className + " +-> +" + className).matcher(output.toString());
    Map<String, Set<String>> uses = new TreeMap<>();
    while (edge.find()) {
      String user = edge.group(1);
      String used = edge.group(2);
      if (!user.equals(used)) {
        uses.computeIfAbsent(user, name -> new TreeSet<>()).add(used);
      }
    }
    assertTrue(uses.containsKey("Agent"), output::toString);
    return uses;
  }

  private static int layerOf(String className) {
    String name = className.substring(0, Math.max(0, className.lastIndexOf('.')));
    assertTrue(LAYERS.contains(name), name + " is missing from the list of layers");
    return LAYERS.indexOf(name);
  }

  private static boolean reachesItself(String className) {
    Set<String> reached = new HashSet<>();
    Deque<String> pending = new ArrayDeque<>(List.of(className));
    while (!pending.isEmpty()) {
      for (String used : USES.getOrDefault(pending.remove(), Set.of())) {
        if (reached.add(used)) {
          pending.add(used);
        }
      }
    }
    return reached.contains(className);
  }

  @Test
  void noPackageUsesAHigherOne() {
    List<String> upward = new ArrayList<>();
    for (String user : USES.keySet()) {
      for (String used : USES.get(user)) {
        if (layerOf(used) > layerOf(user)) {
          upward.add(user + " -> " + used);
        }
      }
    }
    assertEquals(List.of(), upward);
  }

  @Test
  void theOnlyCycleInTheRuntimeIsThatOfClassKeys() {
    List<String> inCycles = new ArrayList<>();
    for (String className : USES.keySet()) {
      if (className.startsWith("runtime.") && reachesItself(className)) {
        inCycles.add(className);
      }
    }
    assertEquals(
        List.of("runtime.type.ClassKeys", "runtime.type.DirectHandles", "runtime.type.Lambdas"),
        inCycles);
  }
}
