package scifs.jvm.rewrite;

import static org.objectweb.asm.Opcodes.ATHROW;
import static org.objectweb.asm.Opcodes.F_NEW;
import static org.objectweb.asm.Opcodes.NEW;
import static org.objectweb.asm.Opcodes.NOP;

import java.util.ArrayList;
import java.util.List;
import org.objectweb.asm.commons.AnalyzerAdapter;
import org.objectweb.asm.tree.AbstractInsnNode;
import org.objectweb.asm.tree.FrameNode;
import org.objectweb.asm.tree.InsnNode;
import org.objectweb.asm.tree.LabelNode;
import org.objectweb.asm.tree.MethodNode;

/**
 * Finds long runs of array accesses without branches or calls, such as the formulas of numerical
 * code. A barrier for each access would exceed what the JIT inlines into one method.
 */
final class Blocks {
  private static final int ACCESSES_MIN = 12;

  private final MethodNode method;
  private final List<LabelNode[]> found = new ArrayList<>();

  /** The first instruction of the current block, or null. The stack is empty before it. */
  private AbstractInsnNode first;

  private AbstractInsnNode last;
  private Object[] localsAtFirst;
  private int accesses;

  private Blocks(MethodNode method) {
    this.method = method;
  }

  /** Puts a label and a frame before each block and a label after it, and returns the labels. */
  static List<LabelNode[]> mark(ClassRewriter context, MethodNode method) {
    Blocks blocks = new Blocks(method);
    if (method.name.startsWith("<")) {
      return blocks.found;
    }
    AnalyzerAdapter types =
        new AnalyzerAdapter(context.info.name, method.access, method.name, method.desc, null);
    for (AbstractInsnNode instruction : method.instructions.toArray()) {
      if (isBoundary(instruction) || !LoopRewriter.isPure(context, instruction)) {
        blocks.end();
      } else if (instruction.getOpcode() >= 0) {
        blocks.add(instruction, types);
      }
      instruction.accept(types);
    }
    return blocks.found;
  }

  private static boolean isBoundary(AbstractInsnNode instruction) {
    int opcode = instruction.getOpcode();
    // A frame would have to name the instruction that has created an uninitialized object.
    return instruction instanceof FrameNode
        || Operands.isBranch(opcode)
        || opcode == ATHROW
        || opcode == NEW;
  }

  private void add(AbstractInsnNode instruction, AnalyzerAdapter types) {
    if (first == null && types.stack != null && types.stack.isEmpty()) {
      List<Object> locals = Frames.entriesOf(types.locals);
      localsAtFirst = locals == null ? null : locals.toArray();
      first = localsAtFirst == null ? null : instruction;
    }
    if (first != null && LoopRewriter.arrayDepth(instruction.getOpcode()) > 0) {
      accesses++;
      last = instruction;
    }
  }

  private void end() {
    if (accesses >= ACCESSES_MIN) {
      LabelNode[] bounds = {new LabelNode(), new LabelNode()};
      // An instruction separates the new frame from one that may precede it.
      method.instructions.insertBefore(first, new InsnNode(NOP));
      method.instructions.insertBefore(first, bounds[0]);
      method.instructions.insertBefore(
          first, new FrameNode(F_NEW, localsAtFirst.length, localsAtFirst, 0, new Object[0]));
      method.instructions.insert(last, bounds[1]);
      found.add(bounds);
    }
    first = null;
    accesses = 0;
  }
}
