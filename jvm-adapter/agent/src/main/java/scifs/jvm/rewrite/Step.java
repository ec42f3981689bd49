package scifs.jvm.rewrite;

import static org.objectweb.asm.Opcodes.*;

import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.objectweb.asm.Type;
import org.objectweb.asm.commons.AnalyzerAdapter;
import org.objectweb.asm.commons.CodeSizeEvaluator;
import org.objectweb.asm.tree.AbstractInsnNode;
import org.objectweb.asm.tree.FieldInsnNode;
import org.objectweb.asm.tree.FrameNode;
import org.objectweb.asm.tree.IincInsnNode;
import org.objectweb.asm.tree.LabelNode;
import org.objectweb.asm.tree.LineNumberNode;
import org.objectweb.asm.tree.MethodInsnNode;
import org.objectweb.asm.tree.MethodNode;
import org.objectweb.asm.tree.TryCatchBlockNode;
import org.objectweb.asm.tree.VarInsnNode;

/** An instruction, with what {@link Outliner} needs to know about its effects. */
final class Step {
  /** An operand stack that remembers how low it has been. */
  @SuppressWarnings("serial")
  private static final class Stack extends ArrayList<Object> {
    int floor;

    Stack(List<Object> slots) {
      super(slots);
      floor = slots.size();
    }

    @Override
    public Object remove(int index) {
      floor = Math.min(floor, index);
      return super.remove(index);
    }
  }

  final AbstractInsnNode instruction;
  int bytes;

  /** The start of the instruction's line in the source, or null. */
  LineNumberNode line;

  /** The instruction would do the same in a static method. */
  boolean isMovable;

  /** The first variable has the method's receiver, whose constructor has returned. */
  boolean hasReceiver;

  /** A jump leads here, or a try block begins or ends. */
  boolean startsBlock;

  List<Object> stackBefore;
  List<Object> stackAfter;

  /** The number of stack slots that the instruction leaves untouched. */
  int floor;

  int variable;

  /** The type of the variable if the instruction reads it, or null. */
  Type read;

  Type written;

  private Step(AbstractInsnNode instruction) {
    this.instruction = instruction;
  }

  static List<Step> analyze(ClassInfo owner, MethodNode method) {
    AnalyzerAdapter types =
        new AnalyzerAdapter(owner.name, method.access, method.name, method.desc, null);
    Map<LabelNode, Integer> boundaries = findTryBoundaries(method);
    List<Step> steps = new ArrayList<>();
    boolean keepsReceiver = keepsReceiver(method);
    int watchingHandlers = 0;
    boolean startsBlock = false;
    LineNumberNode line = null;
    for (AbstractInsnNode instruction : method.instructions) {
      if (instruction.getOpcode() < 0) {
        if (instruction instanceof LineNumberNode number) {
          line = number;
        }
        startsBlock |= instruction instanceof FrameNode || boundaries.containsKey(instruction);
        watchingHandlers += boundaries.getOrDefault(instruction, 0);
        instruction.accept(types);
        continue;
      }
      Step step = new Step(instruction);
      step.line = line;
      step.startsBlock = startsBlock;
      startsBlock = false;
      if (types.stack != null && isMovable(owner, instruction)) {
        // A frame may leave out the variables that the remaining code does not read.
        step.hasReceiver = keepsReceiver && types.locals.indexOf(owner.name) == 0;
        step.execute(types);
        // A handler would miss an assignment that precedes the exception.
        step.isMovable &= step.written == null || watchingHandlers == 0;
      } else {
        instruction.accept(types);
      }
      steps.add(step);
    }
    return steps;
  }

  private static boolean keepsReceiver(MethodNode method) {
    for (AbstractInsnNode instruction : method.instructions) {
      if (instruction.getOpcode() == ASTORE && ((VarInsnNode) instruction).var == 0) {
        return false;
      }
    }
    return (method.access & ACC_STATIC) == 0 && !method.name.equals("<init>");
  }

  /** Maps each boundary to the change in the number of handlers that can read variables. */
  private static Map<LabelNode, Integer> findTryBoundaries(MethodNode method) {
    Map<LabelNode, Integer> boundaries = new HashMap<>();
    for (TryCatchBlockNode block : method.tryCatchBlocks) {
      AbstractInsnNode frame = block.handler;
      while (!(frame instanceof FrameNode)) {
        frame = frame.getNext();
      }
      int change = ((FrameNode) frame).local.isEmpty() ? 0 : 1;
      boundaries.put(block.start, boundaries.getOrDefault(block.start, 0) + change);
      boundaries.put(block.end, boundaries.getOrDefault(block.end, 0) - change);
    }
    return boundaries;
  }

  private static boolean isMovable(ClassInfo owner, AbstractInsnNode instruction) {
    int opcode = instruction.getOpcode();
    if (instruction instanceof MethodInsnNode call) {
      return opcode != INVOKESPECIAL || call.name.equals("<init>");
    }
    if (instruction instanceof FieldInsnNode access) {
      if (access.name.equals(Names.OVERFLOW_NOTE)) {
        // There may be no room for a call.
        return false;
      }
      // Only an initializer may assign a final field. The others have accessors.
      return opcode == GETFIELD || opcode == GETSTATIC || !access.owner.equals(owner.name);
    }
    boolean isControlFlow =
        opcode >= IFEQ && opcode <= RETURN
            || opcode == IFNULL
            || opcode == IFNONNULL
            || opcode == ATHROW;
    return !isControlFlow && opcode != MONITORENTER && opcode != MONITOREXIT;
  }

  private void execute(AnalyzerAdapter types) {
    CodeSizeEvaluator size = new CodeSizeEvaluator(null);
    instruction.accept(size);
    bytes = size.getMinSize();
    int opcode = instruction.getOpcode();
    boolean reads = opcode == IINC || opcode >= ILOAD && opcode <= ALOAD;
    boolean writes = opcode == IINC || opcode >= ISTORE && opcode <= ASTORE;
    if (reads || writes) {
      variable =
          opcode == IINC ? ((IincInsnNode) instruction).var : ((VarInsnNode) instruction).var;
    }
    if (reads) {
      read = typeOf(types.locals.get(variable));
    }
    stackBefore = List.copyOf(types.stack);
    Stack stack = new Stack(types.stack);
    types.stack = stack;
    instruction.accept(types);
    stackAfter = List.copyOf(stack);
    floor = stack.floor;
    if (writes) {
      written = typeOf(types.locals.get(variable));
    }
    isMovable = reads == (read != null) && writes == (written != null);
  }

  /** Returns the types of the values above a height, or null if one of them has no name. */
  static List<Type> typesAbove(List<Object> stack, int height) {
    List<Type> types = new ArrayList<>();
    int slot = height;
    while (slot < stack.size()) {
      Type type = typeOf(stack.get(slot));
      if (type == null) {
        return null;
      }
      types.add(type);
      slot += type.getSize();
    }
    return types;
  }

  /** Returns null for the type of null, and for that of an object whose constructor has not run. */
  private static Type typeOf(Object frameType) {
    if (frameType instanceof String name) {
      return Type.getObjectType(name);
    } else if (INTEGER.equals(frameType)) {
      return Type.INT_TYPE;
    } else if (FLOAT.equals(frameType)) {
      return Type.FLOAT_TYPE;
    } else if (LONG.equals(frameType)) {
      return Type.LONG_TYPE;
    }
    return DOUBLE.equals(frameType) ? Type.DOUBLE_TYPE : null;
  }
}
