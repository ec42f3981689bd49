package scifs.jvm.rewrite;

import static org.objectweb.asm.Opcodes.*;
import static org.objectweb.asm.Opcodes.ACC_STATIC;
import static org.objectweb.asm.Opcodes.I2B;
import static org.objectweb.asm.Opcodes.I2L;
import static org.objectweb.asm.Opcodes.I2S;
import static org.objectweb.asm.Opcodes.ICONST_0;
import static org.objectweb.asm.Opcodes.INVOKESTATIC;
import static org.objectweb.asm.Opcodes.INVOKEVIRTUAL;
import static org.objectweb.asm.Opcodes.IRETURN;
import static org.objectweb.asm.Opcodes.L2I;
import static org.objectweb.asm.Opcodes.LCMP;
import static org.objectweb.asm.Opcodes.LCONST_0;

import org.objectweb.asm.Label;
import org.objectweb.asm.Opcodes;
import org.objectweb.asm.Type;
import org.objectweb.asm.tree.InsnNode;
import org.objectweb.asm.tree.MethodNode;
import org.objectweb.asm.tree.VarInsnNode;

/** A generated method, or a sequence of instructions to be inserted into another method. */
public final class Code extends MethodNode {
  /** The value of {@code -XX:C1InlineStackLimit}. The fast path of a load needs two more slots. */
  public static final int C1_STACK_LIMIT = 7;

  private static final String[] KINDS = {
    "Void", "Boolean", "Char", "Byte", "Short", "Int", "Float", "Long", "Double"
  };

  /** The names of the box classes, by the sort of their primitive type. */
  private static final String[] BOXES = {
    null, "Boolean", "Character", "Byte", "Short", "Integer", "Float", "Long", "Double"
  };

  /** The types of the receiver, if there is one, and of the arguments. */
  public final Type[] parameters;

  Code() {
    super(ASM9);
    parameters = new Type[0];
  }

  public Code(String owner, int access, String name, String descriptor) {
    super(ASM9, access | ACC_SYNTHETIC, name, descriptor, null, null);
    parameters = parametersOf(owner, access, descriptor);
  }

  static Type[] parametersOf(String owner, int access, String descriptor) {
    return Type.getArgumentTypes(
        (access & ACC_STATIC) != 0 ? descriptor : withReceiver(owner, descriptor));
  }

  public static String withReceiver(String owner, String descriptor) {
    return "(" + Type.getObjectType(owner).getDescriptor() + descriptor.substring(1);
  }

  /** Returns the binary logarithm of a value's size in the shared heap. */
  public static int shift(Type type) {
    return switch (type.getSort()) {
      case Type.BOOLEAN, Type.BYTE -> 0;
      case Type.CHAR, Type.SHORT -> 1;
      case Type.INT, Type.FLOAT -> 2;
      default -> 3;
    };
  }

  /** Returns the word for a type in the names of {@code Unsafe}'s methods. */
  public static String kind(Type type) {
    return type.getSort() >= Type.ARRAY ? "Reference" : KINDS[type.getSort()];
  }

  static int slot(Type[] parameters, int index) {
    int slot = 0;
    for (int i = 0; i < index; i++) {
      slot += parameters[i].getSize();
    }
    return slot;
  }

  public void load(Type type, int slot) {
    visitVarInsn(type.getOpcode(ILOAD), slot);
  }

  public void store(Type type, int slot) {
    visitVarInsn(type.getOpcode(ISTORE), slot);
  }

  public void loadParameter(int index) {
    load(parameters[index], slot(parameters, index));
  }

  public void loadParameters(int from) {
    for (int index = from; index < parameters.length; index++) {
      loadParameter(index);
    }
  }

  public int firstFreeSlot() {
    return slot(parameters, parameters.length);
  }

  public void returnValue() {
    visitInsn(Type.getReturnType(desc).getOpcode(IRETURN));
  }

  public void cast(Type type) {
    if (type.getSort() >= Type.ARRAY && !type.getInternalName().equals(Names.OBJECT)) {
      visitTypeInsn(CHECKCAST, type.getInternalName());
    }
  }

  /** Turns a primitive value into a long with its bits. */
  public void toBits(Type type) {
    if (type.getSort() == Type.FLOAT) {
      runtime("java/lang/Float", "floatToRawIntBits", "(F)I");
    } else if (type.getSort() == Type.DOUBLE) {
      runtime("java/lang/Double", "doubleToRawLongBits", "(D)J");
    }
    if (type.getSize() == 1) {
      visitInsn(I2L);
    }
  }

  /** Reverses {@link #toBits}. */
  public void fromBits(Type type) {
    if (type.getSize() == 1) {
      visitInsn(L2I);
    }
    switch (type.getSort()) {
      case Type.BYTE -> visitInsn(I2B);
      case Type.SHORT -> visitInsn(I2S);
      case Type.FLOAT -> runtime("java/lang/Float", "intBitsToFloat", "(I)F");
      case Type.DOUBLE -> runtime("java/lang/Double", "longBitsToDouble", "(J)D");
      default -> {}
    }
  }

  /** Consumes a long, and jumps if its comparison with zero meets a condition such as IFGE. */
  public void jumpOnSign(int condition, Label target) {
    visitInsn(LCONST_0);
    visitInsn(LCMP);
    visitJumpInsn(condition, target);
  }

  /** Turns a value of any type into an object. */
  void box(Type type) {
    if (type.getSort() < Type.ARRAY) {
      String descriptor = "(" + type.getDescriptor() + ")L" + boxOf(type) + ";";
      visitMethodInsn(INVOKESTATIC, boxOf(type), "valueOf", descriptor, false);
    }
  }

  /** Reverses {@link #box}. */
  void unbox(Type type) {
    if (type.getSort() >= Type.ARRAY) {
      cast(type);
    } else {
      visitTypeInsn(CHECKCAST, boxOf(type));
      String getter = type.getClassName() + "Value";
      visitMethodInsn(INVOKEVIRTUAL, boxOf(type), getter, "()" + type.getDescriptor(), false);
    }
  }

  private static String boxOf(Type type) {
    return "java/lang/" + BOXES[type.getSort()];
  }

  /** Calls a static method of one of the runtime's classes in {@link Names}. */
  public void runtime(String owner, String method, String descriptor) {
    visitMethodInsn(INVOKESTATIC, owner, method, descriptor, false);
  }

  /** Places a jump target at which the stack is empty and only the parameters are defined. */
  public void place(Label label) {
    place(label, parameters);
  }

  public void place(Label label, Type[] locals, Object... stack) {
    Object[] types = new Object[locals.length];
    for (int i = 0; i < locals.length; i++) {
      types[i] = frameType(locals[i]);
    }
    visitLabel(label);
    visitFrame(F_NEW, types.length, types, stack.length, stack);
  }

  /** Places a handler for any exception, at which no local variable is defined. */
  void placeHandler(Label label) {
    visitLabel(label);
    visitFrame(F_NEW, 0, new Object[0], 1, new Object[] {"java/lang/Throwable"});
  }

  static Object frameType(Type type) {
    return switch (type.getSort()) {
      case Type.FLOAT -> Opcodes.FLOAT;
      case Type.LONG -> Opcodes.LONG;
      case Type.DOUBLE -> Opcodes.DOUBLE;
      case Type.ARRAY, Type.OBJECT -> type.getInternalName();
      default -> Opcodes.INTEGER;
    };
  }

  /** Makes the JIT inline the method. It has an effect only in the JDK's classes. */
  public void forceInline() {
    visitAnnotation("Ljdk/internal/vm/annotation/ForceInline;", true);
  }

  /**
   * Keeps C1 from inlining a method whose variables end before the given slot. It inlines no method
   * with many variables, whereas C2 does not count them.
   */
  public static void keepFromC1(MethodNode method, int firstFreeSlot) {
    enlargeFrame(method, firstFreeSlot + C1_STACK_LIMIT);
  }

  /** Makes a method's variables reach up to a slot that it does not use. */
  public static void enlargeFrame(MethodNode method, int lastSlot) {
    method.instructions.insert(new VarInsnNode(ISTORE, lastSlot));
    method.instructions.insert(new InsnNode(ICONST_0));
  }
}
