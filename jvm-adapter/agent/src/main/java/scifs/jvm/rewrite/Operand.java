package scifs.jvm.rewrite;

import org.objectweb.asm.tree.AbstractInsnNode;
import org.objectweb.asm.tree.FieldInsnNode;
import org.objectweb.asm.tree.IntInsnNode;
import org.objectweb.asm.tree.LdcInsnNode;
import org.objectweb.asm.tree.VarInsnNode;

/**
 * An expression on the operand stack that may be invariant in a loop: a variable, a constant,
 * integer arithmetic, a field, or a reference in an element.
 */
final class Operand {
  final AbstractInsnNode producer;
  final Operand[] inputs;

  /** The internal name of a reference's type, or null for a primitive value. */
  final String type;

  /** The producer reads a value that other code can change. */
  final boolean readsMutable;

  Operand(AbstractInsnNode producer, String type, boolean readsMutable, Operand... inputs) {
    this.producer = producer;
    this.type = type;
    this.readsMutable = readsMutable;
    this.inputs = inputs;
  }

  boolean isInvariantIn(Loop loop) {
    boolean isInvariant =
        producer instanceof VarInsnNode variable
            ? !loop.assigned.get(variable.var)
            : loop.isPure || !readsMutable;
    if (producer instanceof FieldInsnNode field && loop.assignedFields.contains(field.name)) {
      return false;
    }
    for (Operand input : inputs) {
      isInvariant &= input.isInvariantIn(loop);
    }
    return isInvariant;
  }

  /** Pushes the value of an integer expression. */
  void evaluate(Code code) {
    for (Operand input : inputs) {
      input.evaluate(code);
    }
    code.instructions.add(producer.clone(null));
  }

  /** Returns a text that is equal for equal expressions. */
  @Override
  public String toString() {
    StringBuilder text =
        new StringBuilder().append(producer.getOpcode()).append(' ').append(type).append(' ');
    if (producer instanceof VarInsnNode variable) {
      text.append(variable.var);
    } else if (producer instanceof IntInsnNode constant) {
      text.append(constant.operand);
    } else if (producer instanceof LdcInsnNode constant) {
      text.append(constant.cst);
    } else if (producer instanceof FieldInsnNode field) {
      text.append(field.owner).append('.').append(field.name);
    }
    for (Operand input : inputs) {
      text.append('(').append(input).append(')');
    }
    return text.toString();
  }
}
