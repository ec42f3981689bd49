package scifs.jvm.rewrite;

import static org.objectweb.asm.Opcodes.AALOAD;
import static org.objectweb.asm.Opcodes.ARRAYLENGTH;
import static org.objectweb.asm.Opcodes.DUP;
import static org.objectweb.asm.Opcodes.DUP2;
import static org.objectweb.asm.Opcodes.DUP_X1;
import static org.objectweb.asm.Opcodes.DUP_X2;
import static org.objectweb.asm.Opcodes.F_NEW;
import static org.objectweb.asm.Opcodes.GETFIELD;
import static org.objectweb.asm.Opcodes.GETSTATIC;
import static org.objectweb.asm.Opcodes.GOTO;
import static org.objectweb.asm.Opcodes.ICONST_0;
import static org.objectweb.asm.Opcodes.IFNE;
import static org.objectweb.asm.Opcodes.IFNONNULL;
import static org.objectweb.asm.Opcodes.INTEGER;
import static org.objectweb.asm.Opcodes.NOP;
import static org.objectweb.asm.Opcodes.POP;
import static org.objectweb.asm.Opcodes.POP2;
import static org.objectweb.asm.Opcodes.SWAP;

import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import org.objectweb.asm.Label;
import org.objectweb.asm.Type;
import org.objectweb.asm.commons.AnalyzerAdapter;
import org.objectweb.asm.tree.AbstractInsnNode;
import org.objectweb.asm.tree.MethodInsnNode;

/**
 * Puts the JVM's own load in front of the call of its barrier, which then runs only for null or for
 * an empty array. Optimized code would be the same with just the call. Until a method is optimized,
 * however, a call for each load makes it several times slower, and then it takes longer to compile.
 */
final class FastPaths {
  /** Each fast path takes ten bytes, and a method must stay below the JVM's limit. */
  static final int INSTRUCTIONS_MAX = 4000;

  private FastPaths() {}

  /**
   * Returns what replaces an instruction, given the call of its barrier. The types are those before
   * the instruction.
   */
  static Code around(AbstractInsnNode instruction, Code barrier, AnalyzerAdapter types) {
    int opcode = instruction.getOpcode();
    List<Object> locals = Frames.entriesOf(types.locals);
    List<Object> stack = Frames.entriesOf(types.stack);
    if (locals == null || stack == null) {
      return barrier;
    }
    Code code = new Code();
    Frame frame = new Frame(code, locals, stack);
    Type result = Type.getReturnType(((MethodInsnNode) barrier.instructions.getLast()).desc);
    if (opcode == GETFIELD || opcode == GETSTATIC || opcode == AALOAD) {
      loadReference(instruction, barrier, frame, result.getInternalName());
    } else {
      loadPrimitive(instruction, barrier, frame, Code.frameType(result));
    }
    return code;
  }

  /** The types before the instruction, from which those at the new jump targets differ on top. */
  private static final class Frame {
    final Code code;
    final List<Object> locals;
    final List<Object> stack;

    Frame(Code code, List<Object> locals, List<Object> stack) {
      this.code = code;
      this.locals = locals;
      this.stack = stack;
    }

    void place(Label label, int popped, Object... pushed) {
      List<Object> changed = new ArrayList<>(stack.subList(0, stack.size() - popped));
      changed.addAll(Arrays.asList(pushed));
      code.visitLabel(label);
      code.visitFrame(F_NEW, locals.size(), locals.toArray(), changed.size(), changed.toArray());
    }
  }

  private static void loadReference(AbstractInsnNode load, Code barrier, Frame frame, String type) {
    Code code = frame.code;
    Label done = new Label();
    if (load.getOpcode() == GETSTATIC) {
      load.accept(code);
      code.visitInsn(DUP);
      code.visitJumpInsn(IFNONNULL, done);
      code.visitInsn(POP);
      code.instructions.add(barrier.instructions);
      frame.place(done, 0, type);
      // The next instruction may have a frame of its own.
      code.visitInsn(NOP);
      return;
    }
    // The value goes below the operands, which both paths then pop.
    boolean isElement = load.getOpcode() == AALOAD;
    code.visitInsn(isElement ? DUP2 : DUP);
    load.accept(code);
    code.visitInsn(isElement ? DUP_X2 : DUP_X1);
    code.visitJumpInsn(IFNONNULL, done);
    code.instructions.add(barrier.instructions);
    code.visitInsn(SWAP);
    if (isElement) {
      code.visitInsn(ICONST_0);
      frame.place(done, 2, type, Names.OBJECT, INTEGER);
    } else {
      frame.place(done, 1, type, Names.OBJECT);
    }
    code.visitInsn(isElement ? POP2 : POP);
  }

  private static void loadPrimitive(AbstractInsnNode load, Code barrier, Frame frame, Object type) {
    Code code = frame.code;
    boolean isLength = load.getOpcode() == ARRAYLENGTH;
    Label own = new Label();
    Label done = new Label();
    code.visitInsn(isLength ? DUP : DUP2);
    if (!isLength) {
      code.visitInsn(POP);
    }
    code.visitInsn(ARRAYLENGTH);
    code.visitJumpInsn(IFNE, own);
    code.instructions.add(barrier.instructions);
    code.visitJumpInsn(GOTO, done);
    frame.place(own, 0);
    load.accept(code);
    frame.place(done, isLength ? 1 : 2, type);
    code.visitInsn(NOP);
  }
}
