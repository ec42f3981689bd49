package scifs.jvm.rewrite;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.objectweb.asm.Opcodes.*;

import java.util.HashMap;
import java.util.Map;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.objectweb.asm.ClassWriter;
import org.objectweb.asm.Label;
import org.objectweb.asm.MethodVisitor;
import org.objectweb.asm.tree.AbstractInsnNode;
import org.objectweb.asm.tree.InsnList;
import org.objectweb.asm.tree.JumpInsnNode;
import org.objectweb.asm.tree.MethodInsnNode;
import org.objectweb.asm.tree.MethodNode;
import org.objectweb.asm.tree.TryCatchBlockNode;

/**
 * Every call under a monitor has a handler that releases the monitor. The JIT refuses any other
 * method, which then runs correctly but stays in the interpreter.
 */
@ExtendWith(FakeRuntime.class)
class MonitorCoverageTest {
  /** Follows all paths through a method as HotSpot does, and counts the monitors that are held. */
  private static final class Paths {
    private final MethodNode method;
    private final Map<AbstractInsnNode, Integer> depths = new HashMap<>();

    Paths(MethodNode method) {
      this.method = method;
    }

    void follow(AbstractInsnNode instruction, int depth) {
      Integer known = depths.putIfAbsent(instruction, depth);
      if (known != null) {
        assertEquals(known, depth, "paths with different monitors meet");
        return;
      }
      int opcode = instruction.getOpcode();
      if (instruction instanceof MethodInsnNode call) {
        followException(call, depth, "the call of " + call.name);
      } else if (instruction instanceof JumpInsnNode jump) {
        follow(jump.label, depth);
      }
      if (opcode == ATHROW) {
        followException(instruction, depth, "a throw");
      } else if (opcode >= IRETURN && opcode <= RETURN) {
        assertEquals(0, depth, "a monitor is held at a return");
      } else if (opcode != GOTO) {
        int change = opcode == MONITORENTER ? 1 : opcode == MONITOREXIT ? -1 : 0;
        follow(instruction.getNext(), depth + change);
      }
    }

    private void followException(AbstractInsnNode thrower, int depth, String description) {
      InsnList code = method.instructions;
      int index = code.indexOf(thrower);
      for (TryCatchBlockNode block : method.tryCatchBlocks) {
        if (index >= code.indexOf(block.start) && index < code.indexOf(block.end)) {
          follow(block.handler, depth);
          if (block.type == null) {
            return;
          }
        }
      }
      assertEquals(0, depth, description + " has no handler that releases the monitor");
    }
  }

  private static void assertCovered(Program program) {
    MethodNode run =
        program.rewritten("Main").methods.stream()
            .filter(method -> method.name.equals("run"))
            .findFirst()
            .orElseThrow();
    Paths paths = new Paths(run);
    paths.follow(run.instructions.getFirst(), 0);
    assertTrue(paths.depths.containsValue(1), "the method locks nothing");
  }

  /**
   * Generates nested blocks around {@code return 6 / divisor} with ranges in the style of Kotlin. A
   * range starts after a nop, and ends before the code that releases its monitor.
   */
  private static Program withShortRanges(int blocks) {
    ClassWriter writer = new ClassWriter(ClassWriter.COMPUTE_FRAMES);
    writer.visit(V17, ACC_SUPER, "Main", null, Names.OBJECT, null);
    String descriptor = "(ILjava/lang/Object;Ljava/lang/Object;)I";
    MethodVisitor code = writer.visitMethod(ACC_STATIC, "run", descriptor, null, null);
    int temporary = 3;
    Label[] starts = newLabels(blocks);
    Label[] ends = newLabels(blocks);
    Label[] handlers = newLabels(blocks);
    Label[] stored = newLabels(blocks);
    for (int block = blocks - 1; block >= 0; block--) {
      code.visitTryCatchBlock(starts[block], ends[block], handlers[block], null);
      // The second range covers the handlers of inner blocks, and the start of its own.
      code.visitTryCatchBlock(handlers[blocks - 1], stored[block], handlers[block], null);
    }
    for (int block = 0; block < blocks; block++) {
      code.visitVarInsn(ALOAD, 1 + block);
      code.visitInsn(MONITORENTER);
      code.visitInsn(NOP);
      code.visitLabel(starts[block]);
    }
    code.visitIntInsn(BIPUSH, 6);
    code.visitVarInsn(ILOAD, 0);
    code.visitInsn(IDIV);
    code.visitVarInsn(ISTORE, temporary);
    for (int block = blocks - 1; block >= 0; block--) {
      code.visitLabel(ends[block]);
      code.visitVarInsn(ALOAD, 1 + block);
      code.visitInsn(MONITOREXIT);
    }
    code.visitVarInsn(ILOAD, temporary);
    code.visitInsn(IRETURN);
    for (int block = blocks - 1; block >= 0; block--) {
      code.visitLabel(handlers[block]);
      code.visitVarInsn(ASTORE, temporary);
      code.visitLabel(stored[block]);
      code.visitVarInsn(ALOAD, 1 + block);
      code.visitInsn(MONITOREXIT);
      code.visitVarInsn(ALOAD, temporary);
      code.visitInsn(ATHROW);
    }
    code.visitMaxs(0, 0);
    return new Program(Map.of("Main", writer.toByteArray()));
  }

  private static Label[] newLabels(int count) {
    Label[] labels = new Label[count];
    for (int i = 0; i < count; i++) {
      labels[i] = new Label();
    }
    return labels;
  }

  @ParameterizedTest
  @ValueSource(
      strings = {
        "void run() { synchronized (a) {} }",
        "int run() { synchronized (a) { synchronized (b) { return b.hashCode(); } } }",
        "void run() { synchronized (a) { while (b == null) a.notify(); } }",
        "void run() { synchronized (a) { try { a.notify(); } finally { b = null; } } }",
        "void run() { try { synchronized (a) { a.notify(); } } finally { b = null; } }",
        "void run() { while (b != null) synchronized (a) { if (a == b) break; b = a; } }",
        "void run(Error e) { synchronized (a) { if (b == null) throw e; } throw e; }",
        "synchronized int run() { if (a == null) return 0; synchronized (a) { return 1; } }",
        "static synchronized void run(Error e) { throw e; }"
      })
  void callsAreCoveredInTheCodeOfJavac(String method) throws Throwable {
    Program program =
        Program.compile("class Main { Object a, b; static void verify() {} %s }".formatted(method));
    assertCovered(program);
    new Sandbox(program).call("verify");
  }

  @Test
  void callsAreCoveredIfARangeEndsBeforeTheRelease() throws Throwable {
    Program program = withShortRanges(1);
    assertCovered(program);
    Sandbox sandbox = new Sandbox(program);
    assertEquals(3, sandbox.call("run", 2, "a", null));
    assertThrows(ArithmeticException.class, () -> sandbox.call("run", 0, "b", null));
    assertEquals(
        "enter a, entered a, poll, exit a, enter b, entered b, exit b, poll",
        String.join(", ", FakeRuntime.EVENTS));
  }

  @Test
  void callsAreCoveredIfAnOuterRangeEndsRightAfterAnInnerRelease() throws Throwable {
    Program program = withShortRanges(2);
    assertEquals(3, new Sandbox(program).call("run", 2, "a", "b"));
    assertCovered(program);
  }
}
