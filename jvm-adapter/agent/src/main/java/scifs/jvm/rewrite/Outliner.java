package scifs.jvm.rewrite;

import static org.objectweb.asm.Opcodes.*;

import java.util.ArrayList;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import org.objectweb.asm.Label;
import org.objectweb.asm.Type;
import org.objectweb.asm.tree.AbstractInsnNode;
import org.objectweb.asm.tree.IincInsnNode;
import org.objectweb.asm.tree.InvokeDynamicInsnNode;
import org.objectweb.asm.tree.LineNumberNode;
import org.objectweb.asm.tree.MethodInsnNode;
import org.objectweb.asm.tree.MethodNode;
import org.objectweb.asm.tree.VarInsnNode;

/**
 * Shrinks a method that the barriers have made too large for the JVM or its compilers. It moves
 * runs of instructions without jumps into methods of their own. Such a <em>part</em> receives the
 * operands and variables that its run reads. It returns the values that the run leaves on the stack
 * and in variables, in an array if there are several.
 *
 * <p>The parts of an instance method are instance methods too. A static one would wait for the
 * class's initializer, which may have handed out the instance and be waiting for its user.
 */
final class Outliner {
  private static final int RUN_STEPS_MAX = 600;

  /** The compilers' time grows faster than the number of accesses to arrays in a method. */
  private static final int METHOD_ACCESSES_MAX = 100;

  /** Fewer accesses do not pay for the call. */
  private static final int PART_ACCESSES_MIN = 12;

  /** A method has at most 255 slots of parameters. */
  private static final int PARAMETERS_MAX = 120;

  private static final int CALL_BYTES = 3;

  /** What it takes to store an operand in a variable, and to load it again. */
  private static final int SPILL_BYTES = 8;

  /** What it takes to get one of several results out of their array. */
  private static final int UNPACKING_BYTES = 11;

  private static final Type RESULTS = Type.getType(Object[].class);

  private enum Goal {
    /** Makes the method as small as possible. */
    SIZE,
    /** Moves only long formulas, whose parts allocate nothing and call none of the program. */
    COMPILE_TIME
  }

  /** A sequence of steps, which grows while the outliner looks for its best end. */
  private static final class Run {
    final List<Step> steps = new ArrayList<>();

    /** The variables that the run reads before it writes them. */
    final Map<Integer, Type> reads = new LinkedHashMap<>();

    final Map<Integer, Type> writes = new LinkedHashMap<>();

    /** The number of stack slots that the run leaves untouched. */
    int floor = Integer.MAX_VALUE;

    int bytes;

    /** Returns false, and leaves the run unusable, if it cannot contain the step. */
    boolean add(Step step) {
      if (!step.isMovable || step.startsBlock && !steps.isEmpty()) {
        return false;
      }
      if (step.read != null && !writes.containsKey(step.variable)) {
        reads.putIfAbsent(step.variable, step.read);
      }
      if (step.written != null) {
        write(step.variable, step.written);
      }
      steps.add(step);
      floor = Math.min(floor, step.floor);
      bytes += step.bytes;
      return true;
    }

    /** A long or a double takes two slots, and a store into either of them destroys it. */
    private void write(int variable, Type type) {
      Type before = writes.get(variable - 1);
      if (before != null && before.getSize() == 2) {
        writes.remove(variable - 1);
      }
      if (type.getSize() == 2) {
        writes.remove(variable + 1);
      }
      writes.put(variable, type);
    }

    int accesses() {
      int accesses = 0;
      for (Step step : steps) {
        if (isAccess(step.instruction)) {
          accesses++;
        }
      }
      return accesses;
    }

    /** Returns the types of the operands, or null if a descriptor cannot name them. */
    List<Type> operands() {
      return Step.typesAbove(steps.get(0).stackBefore, floor);
    }

    /** Returns null if the run leaves more on the stack than a method can return. */
    Type result() {
      List<Type> left = Step.typesAbove(steps.get(steps.size() - 1).stackAfter, floor);
      if (left == null || !left.isEmpty() && left.size() + writes.size() > 1) {
        return null;
      }
      left.addAll(writes.values());
      return left.isEmpty() ? Type.VOID_TYPE : left.size() == 1 ? left.get(0) : RESULTS;
    }

    /** Returns by how many bytes a call is shorter, or zero if the run cannot end here. */
    int savedBytes() {
      List<Type> operands = operands();
      if (operands == null || operands.size() + reads.size() > PARAMETERS_MAX || result() == null) {
        return 0;
      }
      int unpacking = writes.size() > 1 ? writes.size() * UNPACKING_BYTES : 0;
      int receiving = hasReceiver() ? 1 + operands.size() * SPILL_BYTES : 0;
      return bytes - CALL_BYTES - receiving - accessBytes(reads) - accessBytes(writes) - unpacking;
    }

    boolean hasReceiver() {
      return steps.get(0).hasReceiver;
    }

    /** Returns what it takes to load or to store these variables. */
    private static int accessBytes(Map<Integer, Type> variables) {
      int bytes = 0;
      for (int variable : variables.keySet()) {
        bytes += variable < 4 ? 1 : variable < 256 ? 2 : 4;
      }
      return bytes;
    }
  }

  private final ClassInfo owner;
  private final List<MethodNode> methods;
  private final Set<MethodNode> shrunk = new HashSet<>();

  /** The new methods are added to the list of the class's methods. */
  Outliner(ClassInfo owner, List<MethodNode> methods) {
    this.owner = owner;
    this.methods = methods;
  }

  /** Returns false if the method has been shrunk before. */
  boolean shrink(String name, String descriptor) {
    for (MethodNode method : methods) {
      if (method.name.equals(name) && method.desc.equals(descriptor) && shrunk.add(method)) {
        shrink(method, Goal.SIZE);
        return true;
      }
    }
    return false;
  }

  /** Splits up the formulas of a method if it has too many to be compiled in reasonable time. */
  void simplify(MethodNode method) {
    int accesses = 0;
    for (AbstractInsnNode instruction : method.instructions) {
      if (isAccess(instruction)) {
        accesses++;
      }
    }
    if (accesses > METHOD_ACCESSES_MAX && !method.name.startsWith("<")) {
      shrink(method, Goal.COMPILE_TIME);
    }
  }

  private static boolean isAccess(AbstractInsnNode instruction) {
    return instruction instanceof MethodInsnNode call
        && (call.name.startsWith(Names.PREFIX + "hoisted")
            || call.name.startsWith(Names.PREFIX + "element"));
  }

  private static boolean callsProgram(AbstractInsnNode instruction) {
    if (instruction instanceof MethodInsnNode call) {
      return !call.name.startsWith(Names.PREFIX)
          && !call.owner.startsWith(Names.RUNTIME)
          && !call.owner.equals(Names.OBJECT)
          && !call.owner.equals("java/lang/Math");
    }
    return instruction instanceof InvokeDynamicInsnNode;
  }

  private void shrink(MethodNode method, Goal goal) {
    List<Step> steps = Step.analyze(owner, method);
    int start = 0;
    while (start < steps.size()) {
      int end = Math.min(steps.size(), start + RUN_STEPS_MAX);
      int length = bestLength(steps.subList(start, end), goal);
      Run run = new Run();
      for (Step step : steps.subList(start, start + length)) {
        run.add(step);
      }
      if (length > 0 && (goal == Goal.SIZE || run.accesses() >= PART_ACCESSES_MIN)) {
        move(run, method);
      }
      start += Math.max(1, length);
    }
  }

  /** Returns the length of the prefix that saves the most, or zero if none saves anything. */
  private static int bestLength(List<Step> steps, Goal goal) {
    Run run = new Run();
    int bestLength = 0;
    int bestSaving = 0;
    for (Step step : steps) {
      if (!run.add(step)) {
        break;
      }
      if (goal == Goal.COMPILE_TIME && (run.writes.size() > 1 || callsProgram(step.instruction))) {
        break;
      }
      int saving = run.savedBytes();
      if (saving > bestSaving) {
        bestSaving = saving;
        bestLength = run.steps.size();
      }
    }
    return bestLength;
  }

  private void move(Run run, MethodNode source) {
    List<Type> parameters = run.operands();
    parameters.addAll(run.reads.values());
    String descriptor = Type.getMethodDescriptor(run.result(), parameters.toArray(new Type[0]));
    String name = Names.PART + methods.size();

    Code call = new Code();
    if (run.hasReceiver()) {
      insertReceiver(call, run.operands(), source.maxLocals);
    }
    for (Map.Entry<Integer, Type> read : run.reads.entrySet()) {
      call.load(read.getValue(), read.getKey());
    }
    int opcode = run.hasReceiver() ? INVOKESPECIAL : INVOKESTATIC;
    call.visitMethodInsn(opcode, owner.name, name, descriptor, owner.isInterface);
    storeResults(call, run.writes);
    source.instructions.insertBefore(run.steps.get(0).instruction, call.instructions);
    LineNumberNode previous = null;
    for (Step step : run.steps) {
      source.instructions.remove(step.instruction);
      // Of the lines that begin within the run, only the last can have further instructions.
      if (previous != null && step.line != previous && previous != run.steps.get(0).line) {
        source.instructions.remove(previous);
      }
      previous = step.line;
    }
    int access = run.hasReceiver() ? ACC_PRIVATE : ACC_PRIVATE | ACC_STATIC;
    methods.add(fill(new Code(owner.name, access, name, descriptor), run));
  }

  /** Puts the receiver below the operands, which are on the stack already. */
  private static void insertReceiver(Code call, List<Type> operands, int firstFreeSlot) {
    Type[] types = operands.toArray(new Type[0]);
    for (int i = types.length - 1; i >= 0; i--) {
      call.store(types[i], firstFreeSlot + Code.slot(types, i));
    }
    call.visitVarInsn(ALOAD, 0);
    for (int i = 0; i < types.length; i++) {
      call.load(types[i], firstFreeSlot + Code.slot(types, i));
    }
  }

  /** The variables of the run keep their order, and follow the parameters. */
  private static Code fill(Code part, Run run) {
    int shift = part.firstFreeSlot();
    int operandsEnd = part.parameters.length - run.reads.size();
    int parameter = operandsEnd;
    for (Map.Entry<Integer, Type> read : run.reads.entrySet()) {
      part.loadParameter(parameter++);
      part.store(read.getValue(), read.getKey() + shift);
    }
    for (int i = run.hasReceiver() ? 1 : 0; i < operandsEnd; i++) {
      part.loadParameter(i);
    }
    LineNumberNode line = null;
    for (Step step : run.steps) {
      if (step.line != line) {
        line = step.line;
        Label start = new Label();
        part.visitLabel(start);
        part.visitLineNumber(line.line, start);
      }
      AbstractInsnNode instruction = step.instruction;
      if (instruction instanceof VarInsnNode access) {
        access.var += shift;
      } else if (instruction instanceof IincInsnNode increment) {
        increment.var += shift;
      }
      part.instructions.add(instruction);
    }
    loadResults(part, run.writes, shift);
    part.returnValue();
    return part;
  }

  private static void loadResults(Code part, Map<Integer, Type> writes, int shift) {
    boolean isPacked = writes.size() > 1;
    if (isPacked) {
      part.visitIntInsn(SIPUSH, writes.size());
      part.visitTypeInsn(ANEWARRAY, Names.OBJECT);
    }
    int index = 0;
    for (Map.Entry<Integer, Type> write : writes.entrySet()) {
      if (isPacked) {
        part.visitInsn(DUP);
        part.visitIntInsn(SIPUSH, index++);
        part.load(write.getValue(), write.getKey() + shift);
        part.box(write.getValue());
        part.visitInsn(AASTORE);
      } else {
        part.load(write.getValue(), write.getKey() + shift);
      }
    }
  }

  private static void storeResults(Code call, Map<Integer, Type> writes) {
    int index = 0;
    for (Map.Entry<Integer, Type> write : writes.entrySet()) {
      if (writes.size() > 1) {
        if (index < writes.size() - 1) {
          call.visitInsn(DUP);
        }
        call.visitIntInsn(SIPUSH, index++);
        call.visitInsn(AALOAD);
        call.unbox(write.getValue());
      }
      call.store(write.getValue(), write.getKey());
    }
  }
}
