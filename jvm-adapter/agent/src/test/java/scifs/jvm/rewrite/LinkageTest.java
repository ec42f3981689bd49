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
import org.objectweb.asm.Handle;
import org.objectweb.asm.Opcodes;
import org.objectweb.asm.tree.AbstractInsnNode;
import org.objectweb.asm.tree.ClassNode;
import org.objectweb.asm.tree.FieldInsnNode;
import org.objectweb.asm.tree.FieldNode;
import org.objectweb.asm.tree.InvokeDynamicInsnNode;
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
          "java/lang/ref/WeakReference",
          "java/net/Socket",
          "java/util/Arrays",
          "java/util/Hashtable",
          "java/util/concurrent/ConcurrentHashMap");

  private static final String APPLICATION =
      """
      class Device { int handle; native void reset(); }
      class Main {
        static final Object LOCK = new Object();
        final int size = 2;
        int[][] grid = new int[size][size];
        volatile long count;
        volatile String name;
        static int late(Device device) { return device.handle; }
        void clear(int[] row) { for (int i = 0; i < size; i++) row[i] = 0; }
        void scatter(int[] row) { for (int i = 0; i < size; i++) row[i * i] = 0; }
        int swap(int[] row) { grid[0] = row; return row[0]++; }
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

  /** A field or a method that an instruction names. */
  private record Member(String owner, String name, String descriptor) {}

  private static boolean isPublicIn(ClassNode owner, Member member) {
    for (MethodNode method : owner.methods) {
      if (method.name.equals(member.name) && method.desc.equals(member.descriptor)) {
        return (owner.access & method.access & Opcodes.ACC_PUBLIC) != 0;
      }
    }
    for (FieldNode field : owner.fields) {
      if (field.name.equals(member.name) && field.desc.equals(member.descriptor)) {
        return (owner.access & field.access & Opcodes.ACC_PUBLIC) != 0;
      }
    }
    return false;
  }

  private static List<Member> usesOfRuntime(ClassNode user) {
    List<Member> members = new ArrayList<>();
    for (MethodNode method : user.methods) {
      for (AbstractInsnNode instruction : method.instructions) {
        if (instruction instanceof MethodInsnNode call) {
          members.add(new Member(call.owner, call.name, call.desc));
        } else if (instruction instanceof FieldInsnNode field) {
          members.add(new Member(field.owner, field.name, field.desc));
        } else if (instruction instanceof InvokeDynamicInsnNode site) {
          Handle bootstrap = site.bsm;
          members.add(new Member(bootstrap.getOwner(), bootstrap.getName(), bootstrap.getDesc()));
        }
      }
    }
    return members.stream().filter(member -> member.owner.startsWith("scifs/jvm/")).toList();
  }

  @Test
  void generatedCodeUsesOnlyPublicMembersInExportedPackages() throws IllegalAccessException {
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
    ClassNode raw = ImageParts.raw();
    raw.methods.addAll(ImageParts.parse(ImageParts.read(Names.UNSAFE)).methods);
    runtime.put(Names.RAW, raw);
    List<ClassNode> callers = new ArrayList<>(generated);
    callers.add(program.rewritten("Device"));
    callers.add(program.rewritten("Main"));
    // Without the other class, the access to its field is linked late.
    callers.add(new Program(Map.of("Main", program.read("Main"))).rewritten("Main"));
    for (String name : JDK_CLASSES) {
      callers.add(program.rewritten(name));
    }

    Set<String> used = new HashSet<>();
    for (ClassNode caller : callers) {
      for (Member member : usesOfRuntime(caller)) {
        assertTrue(runtime.containsKey(member.owner), member::toString);
        assertTrue(isPublicIn(runtime.get(member.owner), member), member::toString);
        assertTrue(Names.exportedPackages().contains(packageOf(member.owner)), member::toString);
        used.add(member.owner);
      }
    }
    for (Field constant : Names.class.getDeclaredFields()) {
      constant.setAccessible(true);
      if (constant.get(null) instanceof String name && name.matches(Names.RUNTIME + ".+")) {
        assertTrue(used.contains(name), "no class of this test uses " + name);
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
