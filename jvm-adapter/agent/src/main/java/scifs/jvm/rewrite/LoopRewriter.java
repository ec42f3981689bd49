package scifs.jvm.rewrite;

import static org.objectweb.asm.Opcodes.*;
import static org.objectweb.asm.Opcodes.AALOAD;
import static org.objectweb.asm.Opcodes.AASTORE;
import static org.objectweb.asm.Opcodes.ACC_STATIC;
import static org.objectweb.asm.Opcodes.ACONST_NULL;
import static org.objectweb.asm.Opcodes.ALOAD;
import static org.objectweb.asm.Opcodes.ARRAYLENGTH;
import static org.objectweb.asm.Opcodes.ASTORE;
import static org.objectweb.asm.Opcodes.GETFIELD;
import static org.objectweb.asm.Opcodes.GETSTATIC;
import static org.objectweb.asm.Opcodes.IALOAD;
import static org.objectweb.asm.Opcodes.IASTORE;
import static org.objectweb.asm.Opcodes.ICONST_0;
import static org.objectweb.asm.Opcodes.IFEQ;
import static org.objectweb.asm.Opcodes.IFNULL;
import static org.objectweb.asm.Opcodes.INVOKESTATIC;
import static org.objectweb.asm.Opcodes.INVOKEVIRTUAL;
import static org.objectweb.asm.Opcodes.LCONST_0;
import static org.objectweb.asm.Opcodes.MONITOREXIT;
import static org.objectweb.asm.Opcodes.NOP;
import static org.objectweb.asm.Opcodes.POP;

import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import org.objectweb.asm.Type;
import org.objectweb.asm.tree.AbstractInsnNode;
import org.objectweb.asm.tree.FieldInsnNode;
import org.objectweb.asm.tree.FrameNode;
import org.objectweb.asm.tree.JumpInsnNode;
import org.objectweb.asm.tree.LabelNode;
import org.objectweb.asm.tree.MethodInsnNode;
import org.objectweb.asm.tree.MethodNode;
import org.objectweb.asm.tree.TryCatchBlockNode;
import org.objectweb.asm.tree.VarInsnNode;

/**
 * Moves the barriers of invariant arrays of primitive values out of loops, which the JIT cannot do.
 *
 * <p>For {@code grid[i][j]} in a loop over {@code j}, a preheader loads the row, its length and its
 * mode into new variables. It throws no exception, because the loop might not have evaluated the
 * expression: the checks stay in the loop, where the JIT removes them. The memory model permits
 * this as long as the loop does not synchronize.
 *
 * <p>The same applies to long {@link Blocks} without branches. The stores of a {@link Sweep} lose
 * their barriers altogether.
 *
 * <p>The result is ordinary bytecode, to which {@link MethodRewriter} adds the remaining barriers.
 */
final class LoopRewriter {
  /** Longer methods might exceed the JVM's limit. */
  private static final int INSTRUCTIONS_MAX = 8000;

  /** A counted loop has one test and one jump back. */
  private static final int BRANCHES_MAX = 2;

  /** A sweep adds about a hundred bytes to its method, and a handler that hinders the outliner. */
  private static final int SWEEPS_MAX = 16;

  /** The new variables of a value. An array also has its length and its mode. */
  private static final class Hoisted {
    Operand operand;
    Hoisted base;
    int slot;

    /** A store to the array has a barrier, which must notice when the array becomes shared. */
    boolean needsGeneration;

    int lengthSlot() {
      return slot + 1;
    }

    int modeSlot() {
      return slot + 2;
    }

    boolean isArray() {
      return operand.type.startsWith("[");
    }

    boolean isPrimitiveArray() {
      return isArray() && operand.type.length() == 2;
    }
  }

  private final ClassRewriter context;
  private final MethodNode method;
  private final Map<Loop, Map<String, Hoisted>> hoisted = new HashMap<>();
  private final Map<Loop, Sweep> sweeps = new HashMap<>();
  private final Map<AbstractInsnNode, Code> replacements = new HashMap<>();
  private final Map<String, String> suffixes = new HashMap<>();

  /** The first variable is {@code this} throughout the method, and so is never null. */
  private boolean hasReceiver;

  LoopRewriter(ClassRewriter context, MethodNode method) {
    this.context = context;
    this.method = method;
  }

  void rewrite() {
    if (method.instructions.size() > INSTRUCTIONS_MAX || !accessesArrays()) {
      return;
    }
    List<LabelNode[]> blocks = context.info.isJdk ? List.of() : Blocks.mark(context, method);
    List<Loop> loops = Loop.findAll(method, blocks);
    if (loops.isEmpty()) {
      return;
    }
    AbstractInsnNode[] code = method.instructions.toArray();
    hasReceiver = (method.access & ACC_STATIC) == 0;
    for (AbstractInsnNode instruction : code) {
      hasReceiver &= instruction.getOpcode() != ASTORE || ((VarInsnNode) instruction).var != 0;
    }
    Loop[] innermost = new Loop[code.length];
    for (Loop loop : loops) {
      for (int i = loop.start; i <= loop.end; i++) {
        innermost[i] = loop;
        loop.isPure = loop.isPure && isPure(context, code[i]);
        loop.branches += Operands.isBranch(code[i].getOpcode()) ? 1 : 0;
      }
    }
    Operands operands = new Operands(context, method);
    for (int i = 0; i < code.length; i++) {
      if (innermost[i] != null && isWorthHoisting(innermost[i])) {
        visit(code[i], operands, innermost[i]);
      }
      operands.execute(code[i]);
    }
    // The frames of an outer loop's variables must be in place before an inner loop copies one.
    for (Loop loop : loops) {
      if (hoisted.containsKey(loop)) {
        addPreheader(loop, code);
      }
    }
    for (Loop loop : loops) {
      if (sweeps.containsKey(loop)) {
        sweeps.get(loop).end(method);
      }
    }
    for (Map.Entry<AbstractInsnNode, Code> entry : replacements.entrySet()) {
      method.instructions.insertBefore(entry.getKey(), entry.getValue().instructions);
      method.instructions.remove(entry.getKey());
    }
  }

  /**
   * A preheader makes a method longer to compile, which only a tight loop repays. The JIT can
   * vectorize that one afterwards.
   */
  private static boolean isWorthHoisting(Loop loop) {
    return loop.isPure && loop.branches <= BRANCHES_MAX;
  }

  private void visit(AbstractInsnNode instruction, Operands operands, Loop loop) {
    int opcode = instruction.getOpcode();
    Operand array = arrayDepth(opcode) < 0 ? null : operands.peek(arrayDepth(opcode));
    if (array != null && array.type.length() == 2 && array.isInvariantIn(loop)) {
      // The rows of a matrix are rarely paged, so only a tight loop gains from hoisting them. In
      // the branching loops of BBMap, the preheaders of blocks would run in each iteration.
      boolean isInTightLoop =
          loop.branches > 0 || loop.parent != null && isWorthHoisting(loop.parent);
      if (isInTightLoop || array.producer.getOpcode() != AALOAD) {
        Hoisted variables = hoist(array, loop);
        boolean isStore = arrayDepth(opcode) > 1;
        boolean isSwept = isStore && sweep(loop, variables, operands.peek(arrayDepth(opcode) - 1));
        variables.needsGeneration |= isStore && !isSwept;
        replacements.put(instruction, access(opcode, variables, isSwept));
      }
    }
  }

  /** Adds a store to the loop's sweep, or returns false if the store needs its own barrier. */
  private boolean sweep(Loop loop, Hoisted array, Operand index) {
    Sweep sweep = sweeps.get(loop);
    if (sweep == null && sweeps.size() < SWEEPS_MAX) {
      sweep = Sweep.of(loop, method);
    }
    if (sweep == null || !sweep.covers(index)) {
      return false;
    }
    sweep.add(index, array.operand.type, array.slot, method);
    sweeps.put(loop, sweep);
    hoisted.putIfAbsent(loop, new LinkedHashMap<>());
    return true;
  }

  private boolean isReceiver(Operand operand) {
    return hasReceiver
        && operand != null
        && operand.producer instanceof VarInsnNode variable
        && variable.var == 0;
  }

  private boolean accessesArrays() {
    for (AbstractInsnNode instruction : method.instructions) {
      if (arrayDepth(instruction.getOpcode()) > 0) {
        return true;
      }
    }
    return false;
  }

  /** Returns the position of the array among an instruction's operands, or -1. */
  static int arrayDepth(int opcode) {
    if (opcode >= IASTORE && opcode <= SASTORE && opcode != AASTORE) {
      return opcode == LASTORE || opcode == DASTORE ? 3 : 2;
    }
    return opcode >= IALOAD && opcode <= SALOAD ? 1 : opcode == ARRAYLENGTH ? 0 : -1;
  }

  /** Returns false if an instruction may synchronize, store a reference or run other code. */
  static boolean isPure(ClassRewriter context, AbstractInsnNode instruction) {
    int opcode = instruction.getOpcode();
    if (instruction instanceof MethodInsnNode call) {
      return switch (call.owner) {
        case "java/lang/Math", "java/lang/StrictMath" -> true;
        case "java/lang/Integer", "java/lang/Long", "java/lang/Float", "java/lang/Double" ->
            opcode == INVOKESTATIC && call.desc.indexOf('L') < 0;
        default -> false;
      };
    } else if (instruction instanceof FieldInsnNode access) {
      FieldInfo field = context.resolve(access);
      return field != null
          && !field.isVolatile()
          && !context.mayInitialize(field)
          && (opcode == GETFIELD || opcode == GETSTATIC || !field.isReference());
    }
    return opcode != AASTORE
        && opcode != INVOKEDYNAMIC
        && opcode != MONITORENTER
        && opcode != MONITOREXIT;
  }

  /** Assigns variables to a reference, and makes its producer use them. */
  private Hoisted hoist(Operand operand, Loop innermost) {
    Loop loop = innermost;
    while (loop.parent != null && loop.parent.isPure && operand.isInvariantIn(loop.parent)) {
      loop = loop.parent;
    }
    boolean isOfReceiver = operand.inputs.length > 0 && isReceiver(operand.inputs[0]);
    boolean hasBase = operand.inputs.length > 0 && !isOfReceiver;
    Hoisted base = hasBase ? hoist(operand.inputs[0], innermost) : null;
    hoisted.putIfAbsent(loop, new LinkedHashMap<>());
    Hoisted result = hoisted.get(loop).get(operand.toString());
    if (result == null) {
      result = new Hoisted();
      result.operand = operand;
      result.base = base;
      result.slot = method.maxLocals;
      method.maxLocals += result.isPrimitiveArray() ? 4 : result.isArray() ? 2 : 1;
      hoisted.get(loop).put(operand.toString(), result);
    }
    Code code = new Code();
    if (operand.producer.getOpcode() == AALOAD) {
      code.visitVarInsn(ILOAD, base.lengthSlot());
      code.runtime(Names.ELEMENTS, "check", "(Ljava/lang/Object;II)V");
    } else if (isOfReceiver) {
      code.visitInsn(POP);
    } else if (operand.producer.getOpcode() == GETFIELD) {
      checkNotNull(code);
    }
    code.visitVarInsn(ALOAD, result.slot);
    if (!(operand.producer instanceof VarInsnNode)) {
      replacements.put(operand.producer, code);
    }
    return result;
  }

  private static void checkNotNull(Code code) {
    code.visitMethodInsn(INVOKEVIRTUAL, Names.OBJECT, "getClass", "()Ljava/lang/Class;", false);
    code.visitInsn(POP);
  }

  private Code access(int opcode, Hoisted array, boolean isSwept) {
    Code code = new Code();
    if (opcode == ARRAYLENGTH) {
      checkNotNull(code);
      code.visitVarInsn(ILOAD, array.lengthSlot());
      return code;
    }
    String type = array.operand.type;
    String element = type.substring(1);
    code.visitVarInsn(ILOAD, array.lengthSlot());
    code.visitVarInsn(LLOAD, array.modeSlot());
    String descriptor = "(" + type + (opcode <= SALOAD ? "IIJ)" + element : "I" + element + "IJ)V");
    String operation = isSwept ? "hoistedInSweep" : "hoisted";
    code.instructions.add(context.arrayBarrier(operation, descriptor, suffixOf(array.operand)));
    return code;
  }

  /**
   * Gives each array of a method its own barriers. If a loop uses local and shared arrays, the JIT
   * would otherwise compile both cases for each access. The JDK's methods get all kinds of arrays.
   */
  private String suffixOf(Operand array) {
    if (context.info.isJdk) {
      return "";
    }
    String expression = array.toString();
    if (!suffixes.containsKey(expression)) {
      suffixes.put(expression, context.newSuffix());
    }
    return suffixes.get(expression);
  }

  private void addPreheader(Loop loop, AbstractInsnNode[] original) {
    List<Hoisted> references = new ArrayList<>(hoisted.get(loop).values());
    Code code = new Code();
    for (Hoisted reference : references) {
      code.visitInsn(ACONST_NULL);
      code.visitVarInsn(ASTORE, reference.slot);
      if (reference.isArray()) {
        code.visitInsn(ICONST_0);
        code.visitVarInsn(ISTORE, reference.lengthSlot());
      }
      if (reference.isPrimitiveArray()) {
        code.visitInsn(LCONST_0);
        code.visitVarInsn(LSTORE, reference.modeSlot());
      }
    }
    List<Object> locals = declare(loop.frame.local, references);
    LabelNode next = null;
    for (Hoisted reference : references) {
      next = new LabelNode();
      load(code, reference, next);
      code.instructions.add(next);
      code.visitFrame(F_NEW, locals.size(), locals.toArray(), 0, new Object[0]);
    }
    Sweep sweep = sweeps.get(loop);
    if (sweep != null) {
      sweep.begin(code);
      locals = sweep.declare(locals);
      next = new LabelNode();
      code.instructions.add(next);
      code.visitFrame(F_NEW, locals.size(), locals.toArray(), 0, new Object[0]);
    }
    // The body may be another loop, which starts with a frame of its own.
    code.visitInsn(NOP);
    for (int i = loop.start; i <= loop.end; i++) {
      if (original[i] instanceof FrameNode frame && frame != loop.frame) {
        frame.local = declare(frame.local, references);
        frame.local = sweep == null ? frame.local : sweep.declare(frame.local);
      } else if (original[i] instanceof JumpInsnNode jump && jump.label == loop.header) {
        jump.label = next;
      }
    }
    // The frame of a handler within the loop declares variables that the preheader has yet to set.
    for (TryCatchBlockNode block : method.tryCatchBlocks) {
      if (block.start == loop.header
          && Arrays.asList(original).subList(loop.start, loop.end).contains(block.handler)) {
        block.start = next;
      }
    }
    method.instructions.insert(loop.frame, code.instructions);
  }

  /** Evaluates a reference into its variables, or skips that if it would throw an exception. */
  private void load(Code code, Hoisted reference, LabelNode skip) {
    Operand operand = reference.operand;
    if (operand.producer.getOpcode() == AALOAD) {
      operand.inputs[1].evaluate(code);
      code.visitVarInsn(ILOAD, reference.base.lengthSlot());
      code.runtime(Names.ELEMENTS, "isInBounds", "(II)Z");
      code.instructions.add(new JumpInsnNode(IFEQ, skip));
      code.visitVarInsn(ALOAD, reference.base.slot);
      operand.inputs[1].evaluate(code);
    } else if (reference.base != null) {
      code.visitVarInsn(ALOAD, reference.base.slot);
      code.instructions.add(new JumpInsnNode(IFNULL, skip));
      code.visitVarInsn(ALOAD, reference.base.slot);
    } else if (operand.inputs.length > 0) {
      code.visitVarInsn(ALOAD, 0);
    }
    code.instructions.add(operand.producer.clone(null));
    code.visitVarInsn(ASTORE, reference.slot);
    if (reference.isArray()) {
      code.visitVarInsn(ALOAD, reference.slot);
      code.instructions.add(new JumpInsnNode(IFNULL, skip));
      code.visitVarInsn(ALOAD, reference.slot);
      code.visitInsn(ARRAYLENGTH);
      code.visitVarInsn(ISTORE, reference.lengthSlot());
    }
    if (reference.isPrimitiveArray()) {
      code.visitVarInsn(ALOAD, reference.slot);
      if (reference.needsGeneration) {
        code.runtime(Names.ELEMENTS, "modeOf", "(Ljava/lang/Object;)J");
      } else {
        String descriptor = "(" + operand.type + ")J";
        code.instructions.add(context.arrayBarrier("pagedMode", descriptor, suffixOf(operand)));
      }
      code.store(Type.LONG_TYPE, reference.modeSlot());
    }
  }

  /** Returns the local variables of a frame with those of the references added. */
  private static List<Object> declare(List<Object> locals, List<Hoisted> references) {
    List<Object> result = locals;
    for (Hoisted reference : references) {
      result = Frames.declare(result, reference.slot, reference.operand.type);
      if (reference.isArray()) {
        result = Frames.declare(result, reference.lengthSlot(), INTEGER);
      }
      if (reference.isPrimitiveArray()) {
        result = Frames.declare(result, reference.modeSlot(), LONG);
      }
    }
    return result;
  }
}
