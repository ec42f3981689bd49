package scifs.jvm.rewrite;

import static org.objectweb.asm.Opcodes.*;

import java.util.ArrayList;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import org.objectweb.asm.Type;
import org.objectweb.asm.tree.AbstractInsnNode;
import org.objectweb.asm.tree.IincInsnNode;
import org.objectweb.asm.tree.MethodNode;
import org.objectweb.asm.tree.VarInsnNode;

/**
 * Shrinks a method that the barriers have made larger than the JVM allows. It moves runs of
 * instructions without jumps into static methods. Such a method receives the operands and variables
 * that its run reads, and returns the one value that the run leaves on the stack or in a variable.
 */
final class Outliner {
  private static final int RUN_STEPS_MAX = 600;

  /** A method has at most 255 slots of parameters. */
  private static final int PARAMETERS_MAX = 120;

  private static final int CALL_BYTES = 3;

  /** What loading or storing a variable takes, apart from the first four and those after 255. */
  private static final int VARIABLE_BYTES = 2;

  private static final int NO_VARIABLE = -1;

  /** A sequence of steps, which grows while the outliner looks for its best end. */
  private static final class Run {
    final List<Step> steps = new ArrayList<>();

    /** The variables that the run reads before it writes them. */
    final Map<Integer, Type> reads = new LinkedHashMap<>();

    int written = NO_VARIABLE;
    Type writtenType;

    /** The number of stack slots that the run leaves untouched. */
    int floor = Integer.MAX_VALUE;

    int bytes;

    /** Returns false, and leaves the run unusable, if it cannot contain the step. */
    boolean add(Step step) {
      if (!step.isMovable || step.startsBlock && !steps.isEmpty()) {
        return false;
      }
      if (step.read != null && step.variable != written) {
        reads.putIfAbsent(step.variable, step.read);
      }
      if (step.written != null) {
        if (written != NO_VARIABLE && written != step.variable) {
          return false;
        }
        written = step.variable;
        writtenType = step.written;
      }
      steps.add(step);
      floor = Math.min(floor, step.floor);
      bytes += step.bytes;
      return true;
    }

    /** Returns the types of the operands, or null if a descriptor cannot name them. */
    List<Type> operands() {
      return Step.typesAbove(steps.get(0).stackBefore, floor);
    }

    /** Returns null if the run has more than one result. */
    Type result() {
      List<Type> left = Step.typesAbove(steps.get(steps.size() - 1).stackAfter, floor);
      if (left == null) {
        return null;
      }
      if (written != NO_VARIABLE) {
        left.add(writtenType);
      }
      return left.isEmpty() ? Type.VOID_TYPE : left.size() == 1 ? left.get(0) : null;
    }

    /** Returns by how many bytes a call is shorter, or zero if the run cannot end here. */
    int savedBytes() {
      List<Type> operands = operands();
      if (operands == null || operands.size() + reads.size() > PARAMETERS_MAX || result() == null) {
        return 0;
      }
      int variables = reads.size() + (written == NO_VARIABLE ? 0 : 1);
      return bytes - CALL_BYTES - variables * VARIABLE_BYTES;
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
        shrink(method);
        return true;
      }
    }
    return false;
  }

  private void shrink(MethodNode method) {
    List<Step> steps = Step.analyze(owner, method);
    int start = 0;
    while (start < steps.size()) {
      int length = bestLength(steps.subList(start, Math.min(steps.size(), start + RUN_STEPS_MAX)));
      if (length > 0) {
        Run run = new Run();
        for (Step step : steps.subList(start, start + length)) {
          run.add(step);
        }
        move(run, method);
      }
      start += Math.max(1, length);
    }
  }

  /** Returns the length of the prefix that saves the most, or zero if none saves anything. */
  private static int bestLength(List<Step> steps) {
    Run run = new Run();
    int bestLength = 0;
    int bestSaving = 0;
    for (Step step : steps) {
      if (!run.add(step)) {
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
    String name = Names.PREFIX + "part" + methods.size();

    Code call = new Code();
    for (Map.Entry<Integer, Type> read : run.reads.entrySet()) {
      call.load(read.getValue(), read.getKey());
    }
    call.visitMethodInsn(INVOKESTATIC, owner.name, name, descriptor, owner.isInterface);
    if (run.written != NO_VARIABLE) {
      call.store(run.writtenType, run.written);
    }
    source.instructions.insertBefore(run.steps.get(0).instruction, call.instructions);
    for (Step step : run.steps) {
      source.instructions.remove(step.instruction);
    }
    methods.add(fill(new Code(owner.name, ACC_PRIVATE | ACC_STATIC, name, descriptor), run));
  }

  /** The variables of the run keep their order, and follow the parameters. */
  private static Code fill(Code part, Run run) {
    int shift = part.firstFreeSlot();
    int operands = part.parameters.length - run.reads.size();
    int parameter = operands;
    for (Map.Entry<Integer, Type> read : run.reads.entrySet()) {
      part.loadParameter(parameter++);
      part.store(read.getValue(), read.getKey() + shift);
    }
    for (int i = 0; i < operands; i++) {
      part.loadParameter(i);
    }
    for (Step step : run.steps) {
      AbstractInsnNode instruction = step.instruction;
      if (instruction instanceof VarInsnNode access) {
        access.var += shift;
      } else if (instruction instanceof IincInsnNode increment) {
        increment.var += shift;
      }
      part.instructions.add(instruction);
    }
    if (run.written != NO_VARIABLE) {
      part.load(run.writtenType, run.written + shift);
    }
    part.returnValue();
    return part;
  }
}
