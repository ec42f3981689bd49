package scifs.jvm.rewrite;

import static org.objectweb.asm.Opcodes.*;

import java.util.ArrayList;
import java.util.List;
import org.objectweb.asm.commons.AnalyzerAdapter;
import org.objectweb.asm.tree.AbstractInsnNode;
import org.objectweb.asm.tree.FieldInsnNode;
import org.objectweb.asm.tree.FrameNode;
import org.objectweb.asm.tree.InvokeDynamicInsnNode;
import org.objectweb.asm.tree.LdcInsnNode;
import org.objectweb.asm.tree.MethodInsnNode;
import org.objectweb.asm.tree.MethodNode;

/**
 * Tracks the {@link Operand} in each slot of the stack. It is null if the value is of no interest.
 */
final class Operands {
  private final ClassRewriter context;
  private final AnalyzerAdapter types;
  private final boolean isInitializer;
  private final List<Operand> stack = new ArrayList<>();

  Operands(ClassRewriter context, MethodNode method) {
    this.context = context;
    isInitializer = method.name.startsWith("<");
    types = new AnalyzerAdapter(context.info.name, method.access, method.name, method.desc, null);
  }

  /** Counts in slots from the top of the stack. */
  Operand peek(int depth) {
    return depth < stack.size() ? stack.get(stack.size() - 1 - depth) : null;
  }

  void execute(AbstractInsnNode instruction) {
    int opcode = instruction.getOpcode();
    Operand first = peek(0);
    Operand second = peek(1);
    instruction.accept(types);
    if (instruction instanceof FrameNode || types.stack == null) {
      stack.clear();
    }
    int height = types.stack == null ? 0 : types.stack.size();
    int kept = opcode < 0 || height == 0 ? height : height - resultSlots(instruction, types);
    while (stack.size() > kept) {
      stack.remove(stack.size() - 1);
    }
    while (stack.size() < height) {
      stack.add(null);
    }
    if (kept == height) {
      return;
    }
    if (opcode == DUP2) {
      stack.set(height - 2, second);
    }
    String type = types.stack.get(height - 1) instanceof String name ? name : null;
    stack.set(
        height - 1,
        opcode == DUP || opcode == DUP2 ? first : result(instruction, type, second, first));
  }

  /** Returns whether an instruction is a jump, a switch or a return. */
  static boolean isBranch(int opcode) {
    return opcode >= IFEQ && opcode <= RETURN || opcode == IFNULL || opcode == IFNONNULL;
  }

  /** Returns the number of slots on top of the stack that an instruction has written. */
  static int resultSlots(AbstractInsnNode instruction, AnalyzerAdapter types) {
    int opcode = instruction.getOpcode();
    String descriptor =
        instruction instanceof MethodInsnNode call
            ? call.desc
            : instruction instanceof InvokeDynamicInsnNode dynamic ? dynamic.desc : "";
    boolean isStore = opcode >= ISTORE && opcode <= SASTORE;
    if (isStore || isBranch(opcode) || descriptor.endsWith(")V")) {
      return 0;
    }
    return switch (opcode) {
      case NOP, POP, POP2, IINC, PUTSTATIC, PUTFIELD, MONITORENTER, MONITOREXIT -> 0;
      case DUP -> 1;
      case DUP2, SWAP -> 2;
      case DUP_X1 -> 3;
      case DUP_X2 -> 4;
      case DUP2_X1 -> 5;
      case DUP2_X2 -> 6;
      default -> TOP.equals(types.stack.get(types.stack.size() - 1)) ? 2 : 1;
    };
  }

  private Operand result(AbstractInsnNode instruction, String type, Operand left, Operand right) {
    int opcode = instruction.getOpcode();
    boolean isInteger =
        opcode >= ICONST_M1 && opcode <= ICONST_5
            || opcode == BIPUSH
            || opcode == SIPUSH
            || opcode == ILOAD
            || instruction instanceof LdcInsnNode constant && constant.cst instanceof Integer;
    if (isInteger || opcode == ALOAD && type != null) {
      return new Operand(instruction, type, false);
    } else if (opcode == IADD
        || opcode == ISUB
        || opcode == IMUL
        || opcode == AALOAD && type != null) {
      return left == null || right == null
          ? null
          : new Operand(instruction, type, opcode == AALOAD, left, right);
    } else if (type == null || opcode != GETSTATIC && (opcode != GETFIELD || right == null)) {
      return null;
    }
    FieldInfo field = context.resolve((FieldInsnNode) instruction);
    if (field == null || field.isVolatile()) {
      return null;
    }
    // A constructor or an initializer may assign a final field in the loop.
    boolean isMutable = !field.isFinal() || isInitializer;
    if (opcode == GETFIELD) {
      return new Operand(instruction, type, isMutable, right);
    }
    return context.mayInitialize(field) ? null : new Operand(instruction, type, isMutable);
  }
}
