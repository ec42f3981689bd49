package scifs.jvm.rewrite;

import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.util.Set;
import org.objectweb.asm.ClassWriter;
import org.objectweb.asm.Opcodes;
import org.objectweb.asm.Type;
import org.objectweb.asm.commons.ClassRemapper;
import org.objectweb.asm.commons.Remapper;
import org.objectweb.asm.tree.AbstractInsnNode;
import org.objectweb.asm.tree.ClassNode;
import org.objectweb.asm.tree.FieldInsnNode;
import org.objectweb.asm.tree.MethodInsnNode;
import org.objectweb.asm.tree.MethodNode;

/**
 * Runs a rewritten program, which the JVM verifies. Each sandbox stands for one JVM of a job.
 *
 * <p>The generated barriers and the accesses to paged arrays are the real ones. What needs the
 * image or the native library is replaced with {@link FakeRuntime}.
 */
final class Sandbox extends ClassLoader {
  /** Each entry is a class, or a single method of a class. */
  private static final Set<String> FAKED =
      Set.of(
          Names.GATEWAY + "NativeCode",
          Names.CHANGED_BLOCKS,
          Names.ELEMENTS + ".afterStore",
          Names.ELEMENTS + ".afterSweep",
          Names.EPOCHS,
          Names.MONITORS,
          Names.REFERENCES,
          Names.STATICS,
          Names.VOLATILES);

  private static final Remapper TO_REAL_UNSAFE =
      new Remapper(Opcodes.ASM9) {
        @Override
        public String map(String name) {
          return name.equals(Names.RAW) ? Names.UNSAFE : name;
        }
      };

  private final Program program;

  Sandbox(Program program) {
    super(Sandbox.class.getClassLoader());
    this.program = program;
  }

  static Sandbox compile(String source) {
    return new Sandbox(Program.compile(source));
  }

  /** Calls a static method of the class {@code Main}, and throws what that throws. */
  Object call(String name, Object... arguments) throws Throwable {
    for (Method method : loadClass("Main").getDeclaredMethods()) {
      if (method.getName().equals(name)) {
        method.setAccessible(true);
        try {
          return method.invoke(null, arguments);
        } catch (InvocationTargetException e) {
          throw e.getCause();
        }
      }
    }
    throw new NoSuchMethodException(name);
  }

  /** Outside the image, {@code Unsafe} cannot have a subclass. */
  private static void useRealUnsafe(ClassNode node) {
    for (MethodNode method : node.methods) {
      for (AbstractInsnNode instruction : method.instructions) {
        if (instruction instanceof FieldInsnNode field && field.owner.equals(Names.RAW)) {
          field.owner = Names.MARKS;
          field.name = "unsafe";
        }
      }
    }
  }

  private static void useFakes(ClassNode node) {
    for (MethodNode method : node.methods) {
      for (AbstractInsnNode instruction : method.instructions) {
        if (instruction instanceof MethodInsnNode call
            && (FAKED.contains(call.owner) || FAKED.contains(call.owner + "." + call.name))) {
          call.owner = Type.getInternalName(FakeRuntime.class);
        }
      }
    }
  }

  @Override
  protected Class<?> findClass(String binaryName) throws ClassNotFoundException {
    String name = binaryName.replace('.', '/');
    if (!program.contains(name)) {
      throw new ClassNotFoundException(binaryName);
    }
    ClassNode node = program.rewritten(name);
    program.patches().implementBridges(node);
    useRealUnsafe(node);
    useFakes(node);
    // The rewriter's stack map frames are kept, so that the JVM verifies them.
    ClassWriter writer = new ClassWriter(ClassWriter.COMPUTE_MAXS);
    node.accept(new ClassRemapper(writer, TO_REAL_UNSAFE));
    byte[] bytes = writer.toByteArray();
    return defineClass(binaryName, bytes, 0, bytes.length);
  }
}
