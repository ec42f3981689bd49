package scifs.jvm.rewrite;

import static org.objectweb.asm.Opcodes.ALOAD;
import static org.objectweb.asm.Opcodes.ASTORE;
import static org.objectweb.asm.Opcodes.DUP;
import static org.objectweb.asm.Opcodes.DUP2;
import static org.objectweb.asm.Opcodes.GETFIELD;
import static org.objectweb.asm.Opcodes.INVOKESPECIAL;
import static org.objectweb.asm.Opcodes.PUTFIELD;

import java.util.BitSet;
import java.util.HashSet;
import java.util.Set;
import org.objectweb.asm.commons.AnalyzerAdapter;
import org.objectweb.asm.tree.AbstractInsnNode;
import org.objectweb.asm.tree.FrameNode;
import org.objectweb.asm.tree.MethodInsnNode;
import org.objectweb.asm.tree.MethodNode;
import org.objectweb.asm.tree.VarInsnNode;

/**
 * Finds the accesses that a constructor makes to its object before any other code can have seen it.
 * The object is still local then, so they need no barrier.
 */
final class NewObject {
  /** The constructors of these classes do not let the object escape. */
  private static final Set<String> QUIET_SUPERCLASSES =
      Set.of(Names.OBJECT, "java/lang/Number", "java/lang/Record");

  private NewObject() {}

  /** Follows the method up to its first jump target. */
  static Set<AbstractInsnNode> accessesIn(String owner, MethodNode method) {
    Set<AbstractInsnNode> accesses = new HashSet<>();
    if (!method.name.equals("<init>")) {
      return accesses;
    }
    AnalyzerAdapter types =
        new AnalyzerAdapter(owner, method.access, method.name, method.desc, null);
    // The positions of the object on the operand stack.
    BitSet positions = new BitSet();
    for (AbstractInsnNode instruction : method.instructions) {
      int opcode = instruction.getOpcode();
      if (instruction instanceof FrameNode || overwritesReceiver(instruction)) {
        break;
      } else if (opcode < 0) {
        continue;
      }
      int before = types.stack.size();
      instruction.accept(types);
      if (types.stack == null) {
        break;
      }
      int firstOperand = types.stack.size() - Operands.resultSlots(instruction, types);
      if (opcode == DUP || opcode == DUP2) {
        firstOperand = before - (opcode == DUP ? 1 : 2);
      }
      int used = positions.nextSetBit(firstOperand);
      if (used >= 0) {
        boolean isOnlyReceiver = used == firstOperand && positions.nextSetBit(used + 1) < 0;
        if (isOnlyReceiver && (opcode == GETFIELD || opcode == PUTFIELD)) {
          accesses.add(instruction);
        } else if (!isOnlyReceiver || !isQuietConstructor(instruction)) {
          break;
        }
        positions.clear(used);
      }
      if (opcode == ALOAD && ((VarInsnNode) instruction).var == 0) {
        positions.set(before);
      }
    }
    return accesses;
  }

  private static boolean overwritesReceiver(AbstractInsnNode instruction) {
    return instruction.getOpcode() == ASTORE && ((VarInsnNode) instruction).var == 0;
  }

  private static boolean isQuietConstructor(AbstractInsnNode instruction) {
    return instruction.getOpcode() == INVOKESPECIAL
        && instruction instanceof MethodInsnNode call
        && call.name.equals("<init>")
        && QUIET_SUPERCLASSES.contains(call.owner);
  }
}
