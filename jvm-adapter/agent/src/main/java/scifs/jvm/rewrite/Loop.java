package scifs.jvm.rewrite;

import static org.objectweb.asm.Opcodes.ASTORE;
import static org.objectweb.asm.Opcodes.ISTORE;
import static org.objectweb.asm.Opcodes.PUTFIELD;
import static org.objectweb.asm.Opcodes.PUTSTATIC;

import java.util.ArrayList;
import java.util.BitSet;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import org.objectweb.asm.tree.AbstractInsnNode;
import org.objectweb.asm.tree.FieldInsnNode;
import org.objectweb.asm.tree.FrameNode;
import org.objectweb.asm.tree.IincInsnNode;
import org.objectweb.asm.tree.InsnList;
import org.objectweb.asm.tree.JumpInsnNode;
import org.objectweb.asm.tree.LabelNode;
import org.objectweb.asm.tree.LookupSwitchInsnNode;
import org.objectweb.asm.tree.MethodNode;
import org.objectweb.asm.tree.TableSwitchInsnNode;
import org.objectweb.asm.tree.TryCatchBlockNode;
import org.objectweb.asm.tree.VarInsnNode;

/**
 * A range of instructions that is entered only at its start. It ends with a jump there, unless it
 * is one of the {@link Blocks}, which count as loops that run once.
 */
final class Loop {
  final int start;
  final int end;
  final LabelNode header;
  final FrameNode frame;

  /** The local variables that the loop assigns. */
  final BitSet assigned = new BitSet();

  /** The names of the fields that the loop assigns, in any object. */
  final Set<String> assignedFields = new HashSet<>();

  /** Null for an outermost loop. */
  Loop parent;

  /** The loop neither synchronizes, nor stores references, nor calls code that might. */
  boolean isPure = true;

  int branches;

  private Loop(int start, int end, LabelNode header, FrameNode frame) {
    this.start = start;
    this.end = end;
    this.header = header;
    this.frame = frame;
  }

  boolean contains(int index) {
    return index >= start && index <= end;
  }

  /** Returns the loops of a method, with each after those that contain it. */
  static List<Loop> findAll(MethodNode method, List<LabelNode[]> blocks) {
    InsnList code = method.instructions;
    List<int[]> jumps = new ArrayList<>();
    Map<Integer, Integer> ends = new TreeMap<>();
    for (AbstractInsnNode instruction : code) {
      for (LabelNode label : targetsOf(instruction)) {
        int[] jump = {code.indexOf(instruction), code.indexOf(label)};
        jumps.add(jump);
        if (jump[1] < jump[0]) {
          ends.put(jump[1], jump[0]);
        }
      }
    }
    for (LabelNode[] bounds : blocks) {
      ends.put(code.indexOf(bounds[0]), code.indexOf(bounds[1]));
    }
    for (TryCatchBlockNode block : method.tryCatchBlocks) {
      jumps.add(new int[] {code.indexOf(block.start), code.indexOf(block.handler)});
      jumps.add(new int[] {code.indexOf(block.end), code.indexOf(block.handler)});
    }
    List<Loop> loops = new ArrayList<>();
    for (Map.Entry<Integer, Integer> range : ends.entrySet()) {
      Loop loop = create(code, range.getKey(), range.getValue(), jumps);
      if (loop != null) {
        for (Loop outer : loops) {
          loop.parent =
              outer.contains(loop.start) && outer.contains(loop.end) ? outer : loop.parent;
        }
        loops.add(loop);
      }
    }
    return loops;
  }

  private static List<LabelNode> targetsOf(AbstractInsnNode instruction) {
    List<LabelNode> targets = List.of();
    if (instruction instanceof JumpInsnNode jump) {
      targets = List.of(jump.label);
    } else if (instruction instanceof TableSwitchInsnNode table) {
      targets = new ArrayList<>(table.labels);
      targets.add(table.dflt);
    } else if (instruction instanceof LookupSwitchInsnNode lookup) {
      targets = new ArrayList<>(lookup.labels);
      targets.add(lookup.dflt);
    }
    return targets;
  }

  private static Loop create(InsnList code, int start, int end, List<int[]> jumps) {
    AbstractInsnNode next = code.get(start).getNext();
    while (next.getOpcode() < 0 && !(next instanceof FrameNode)) {
      next = next.getNext();
    }
    if (!(next instanceof FrameNode frame) || !frame.stack.isEmpty()) {
      return null;
    }
    Loop loop = new Loop(start, end, (LabelNode) code.get(start), frame);
    for (int[] jump : jumps) {
      if (jump[1] > start && jump[1] <= end && !loop.contains(jump[0])) {
        return null;
      }
    }
    for (int i = start; i <= end; i++) {
      if (code.get(i) instanceof IincInsnNode increment) {
        loop.assigned.set(increment.var);
      } else if (code.get(i) instanceof VarInsnNode store
          && store.getOpcode() >= ISTORE
          && store.getOpcode() <= ASTORE) {
        loop.assigned.set(store.var);
      } else if (code.get(i) instanceof FieldInsnNode field
          && (field.getOpcode() == PUTFIELD || field.getOpcode() == PUTSTATIC)) {
        loop.assignedFields.add(field.name);
      }
    }
    return loop;
  }
}
