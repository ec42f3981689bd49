package scifs.jvm.rewrite;

import static org.objectweb.asm.Opcodes.ATHROW;
import static org.objectweb.asm.Opcodes.F_NEW;
import static org.objectweb.asm.Opcodes.ICONST_1;
import static org.objectweb.asm.Opcodes.PUTSTATIC;

import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.objectweb.asm.tree.AbstractInsnNode;
import org.objectweb.asm.tree.FrameNode;
import org.objectweb.asm.tree.InsnList;
import org.objectweb.asm.tree.LabelNode;
import org.objectweb.asm.tree.MethodNode;
import org.objectweb.asm.tree.TryCatchBlockNode;

/**
 * Leaves the note of {@code Overflows} before any handler gets a {@link StackOverflowError}.
 *
 * <p>That includes {@code finally} and the end of {@code synchronized}, which may release a lock.
 * Each handler gets a <em>detour</em>, which catches only that error, sets the note and throws the
 * error again. It makes no call, for which there may be no room.
 */
final class OverflowHandlers {
  private static final List<String> SUPERTYPES =
      List.of(
          Names.STACK_OVERFLOW,
          "java/lang/VirtualMachineError",
          "java/lang/Error",
          "java/lang/Throwable");

  private final MethodNode method;

  /** The detour to each handler. */
  private final Map<LabelNode, LabelNode> detours = new HashMap<>();

  private final InsnList detourCode = new InsnList();
  private final List<TryCatchBlockNode> aroundDetours = new ArrayList<>();

  OverflowHandlers(MethodNode method) {
    this.method = method;
  }

  void rewrite() {
    List<TryCatchBlockNode> blocks = new ArrayList<>();
    for (TryCatchBlockNode block : method.tryCatchBlocks) {
      boolean catchesOverflow = block.type == null || SUPERTYPES.contains(block.type);
      // Compilers make some handlers cover their own start, where no barrier runs.
      if (catchesOverflow && block.start != block.handler) {
        blocks.add(
            new TryCatchBlockNode(block.start, block.end, detourTo(block), Names.STACK_OVERFLOW));
      }
      blocks.add(block);
    }
    blocks.addAll(aroundDetours);
    method.tryCatchBlocks = blocks;
    method.instructions.add(detourCode);
  }

  private LabelNode detourTo(TryCatchBlockNode block) {
    LabelNode start = detours.get(block.handler);
    if (start != null) {
      return start;
    }
    start = new LabelNode();
    detours.put(block.handler, start);
    Code code = new Code();
    code.instructions.add(start);
    FrameNode frame = frameAt(block.handler);
    if (frame != null) {
      Object[] locals = frame.local.toArray();
      Object[] stack = {Names.STACK_OVERFLOW};
      code.instructions.add(new FrameNode(F_NEW, locals.length, locals, stack.length, stack));
    }
    code.visitInsn(ICONST_1);
    code.visitFieldInsn(PUTSTATIC, Names.STACK_OVERFLOW, Names.OVERFLOW_NOTE, "Z");
    code.visitInsn(ATHROW);
    LabelNode end = new LabelNode();
    code.instructions.add(end);
    detourCode.add(code.instructions);

    aroundDetours.add(new TryCatchBlockNode(start, end, block.handler, block.type));
    // The JIT refuses a method in which an exception could leave a monitor locked.
    LabelNode enclosing = block.type == null ? null : findCatchAllAround(block.handler);
    if (enclosing != null) {
      aroundDetours.add(new TryCatchBlockNode(start, end, enclosing, null));
    }
    return start;
  }

  /**
   * Returns null if there is no frame, which is possible in a class that the JVM does not verify.
   */
  private static FrameNode frameAt(LabelNode label) {
    AbstractInsnNode next = label;
    while (next.getOpcode() < 0 && !(next instanceof FrameNode)) {
      next = next.getNext();
    }
    return next instanceof FrameNode frame ? frame : null;
  }

  /** Returns the innermost handler for all exceptions of the code at a label, or null. */
  private LabelNode findCatchAllAround(LabelNode label) {
    AbstractInsnNode first = label;
    while (first.getOpcode() < 0) {
      first = first.getNext();
    }
    InsnList code = method.instructions;
    int index = code.indexOf(first);
    for (TryCatchBlockNode block : method.tryCatchBlocks) {
      boolean covers = code.indexOf(block.start) < index && index < code.indexOf(block.end);
      if (block.type == null && covers) {
        return block.handler;
      }
    }
    return null;
  }
}
