package scifs.jvm.rewrite;

import static org.junit.jupiter.api.Assertions.assertTrue;

import java.lang.reflect.Field;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import org.junit.jupiter.api.Test;
import org.objectweb.asm.Opcodes;
import org.objectweb.asm.tree.AbstractInsnNode;
import org.objectweb.asm.tree.ClassNode;
import org.objectweb.asm.tree.MethodInsnNode;
import org.objectweb.asm.tree.MethodNode;
import scifs.jvm.image.ImageParts;

/** Generated code names the runtime in strings, which the compiler does not check. */
class LinkageTest {
  /** Together with {@link #APPLICATION}, these need every class of the runtime in {@link Names}. */
  private static final List<String> JDK_CLASSES =
      List.of(
          "java/io/FileOutputStream",
          "java/lang/Class",
          "java/lang/invoke/MethodHandles",
          "java/net/Socket",
          "java/util/Arrays",
          "java/util/Hashtable",
          "java/util/concurrent/ConcurrentHashMap");

  private static final String APPLICATION =
      """
      class Device { native void reset(); }
      class Main {
        static final Object LOCK = new Object();
        final int size = 2;
        int[][] grid = new int[size][size];
        synchronized int sum(int row) {
          int sum = 0;
          for (int i = 0; i < size; i++) sum += grid[row][i];
          return sum + grid.clone().length;
        }
      }
      """;

  private static String packageOf(String className) {
    return className.substring(0, className.lastIndexOf('/')).replace('/', '.');
  }

  private static boolean hasPublicMethod(ClassNode owner, MethodInsnNode call) {
    for (MethodNode method : owner.methods) {
      if (method.name.equals(call.name) && method.desc.equals(call.desc)) {
        return (owner.access & method.access & Opcodes.ACC_PUBLIC) != 0;
      }
    }
    return false;
  }

  private static List<MethodInsnNode> callsOfRuntime(ClassNode caller) {
    List<MethodInsnNode> calls = new ArrayList<>();
    for (MethodNode method : caller.methods) {
      for (AbstractInsnNode instruction : method.instructions) {
        if (instruction instanceof MethodInsnNode call && call.owner.startsWith("scifs/jvm/")) {
          calls.add(call);
        }
      }
    }
    return calls;
  }

  @Test
  void generatedCodeCallsOnlyPublicMethodsInExportedPackages() throws IllegalAccessException {
    Program program = Program.compile(APPLICATION);
    List<ClassNode> generated = List.of(ImageParts.raw(), ImageParts.sharedUnsafe());
    Map<String, ClassNode> runtime = new HashMap<>();
    for (ClassNode node : ImageParts.agentClasses()) {
      runtime.put(node.name, node);
    }
    for (ClassNode node : generated) {
      runtime.put(node.name, node);
    }
    // Raw inherits all its methods.
    runtime.put(Names.RAW, ImageParts.parse(ImageParts.read(Names.UNSAFE)));
    List<ClassNode> callers = new ArrayList<>(generated);
    callers.add(program.rewritten("Device"));
    callers.add(program.rewritten("Main"));
    for (String name : JDK_CLASSES) {
      callers.add(program.rewritten(name));
    }

    Set<String> called = new HashSet<>();
    for (ClassNode caller : callers) {
      for (MethodInsnNode call : callsOfRuntime(caller)) {
        String callee = call.owner + "." + call.name + call.desc;
        assertTrue(runtime.containsKey(call.owner), callee);
        assertTrue(hasPublicMethod(runtime.get(call.owner), call), callee);
        assertTrue(Names.exportedPackages().contains(packageOf(call.owner)), callee);
        called.add(call.owner);
      }
    }
    for (Field constant : Names.class.getFields()) {
      if (constant.get(null) instanceof String name && name.matches(Names.RUNTIME + ".+")) {
        assertTrue(called.contains(name), "no class of this test calls " + name);
      }
    }
  }

  @Test
  void hooksThatOtherModulesCallAreInExportedPackages() {
    Set<String> basePackages = Object.class.getModule().getPackages();
    for (Patch patch : ImageParts.patches(ImageParts.agentClasses()).all()) {
      // A redirection changes the callers of its target, which can be anywhere.
      if (patch.kind.equals("Redirect") || !basePackages.contains(packageOf(patch.owner))) {
        assertTrue(
            Names.exportedPackages().contains(packageOf(patch.hookOwner)),
            patch.hookOwner + "." + patch.hookName);
      }
    }
  }
}
