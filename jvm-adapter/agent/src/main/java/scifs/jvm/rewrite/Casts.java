package scifs.jvm.rewrite;

import static org.objectweb.asm.Opcodes.*;

import java.util.List;
import org.objectweb.asm.ClassVisitor;
import org.objectweb.asm.MethodVisitor;
import org.objectweb.asm.Type;
import org.objectweb.asm.commons.AnalyzerAdapter;

/**
 * Casts the operands whose types the frames of an upgraded class have lost.
 *
 * <p>Where two paths with different classes meet, a frame needs their common superclass. If the
 * loader has no class file for one of them, {@link Upgrade} can only say {@code Object}, and the
 * verifier would reject the next use of the value. Loading the class is no alternative, because it
 * may extend the one that is being defined.
 */
final class Casts extends MethodVisitor {
  private final AnalyzerAdapter types;
  private final Hierarchy hierarchy;
  private final Type result;

  private Casts(AnalyzerAdapter types, Hierarchy hierarchy, Type result) {
    super(ASM9, types);
    this.types = types;
    this.hierarchy = hierarchy;
    this.result = result;
  }

  /** Returns a visitor that needs expanded frames, and passes the class on with the casts. */
  static ClassVisitor insertInto(ClassVisitor next, String owner, Hierarchy hierarchy) {
    return new ClassVisitor(ASM9, next) {
      @Override
      public MethodVisitor visitMethod(
          int access, String name, String descriptor, String signature, String[] exceptions) {
        MethodVisitor method = super.visitMethod(access, name, descriptor, signature, exceptions);
        AnalyzerAdapter types = new AnalyzerAdapter(owner, access, name, descriptor, method);
        return new Casts(types, hierarchy, Type.getReturnType(descriptor));
      }
    };
  }

  @Override
  public void visitInsn(int opcode) {
    if (opcode == ARETURN) {
      castOperands(result);
    } else if (opcode == ATHROW) {
      castOperands(Type.getObjectType("java/lang/Throwable"));
    }
    super.visitInsn(opcode);
  }

  @Override
  public void visitFieldInsn(int opcode, String owner, String name, String descriptor) {
    switch (opcode) {
      case GETFIELD -> castOperands(Type.getObjectType(owner));
      case PUTFIELD -> castOperands(Type.getObjectType(owner), Type.getType(descriptor));
      case PUTSTATIC -> castOperands(Type.getType(descriptor));
      default -> {}
    }
    super.visitFieldInsn(opcode, owner, name, descriptor);
  }

  @Override
  public void visitMethodInsn(
      int opcode, String owner, String name, String descriptor, boolean isInterface) {
    // The receiver of a constructor is uninitialized, and any object may receive an interface call.
    boolean checksReceiver = opcode != INVOKESTATIC && !isInterface && !name.equals("<init>");
    castOperands(Code.parametersOf(owner, checksReceiver ? 0 : ACC_STATIC, descriptor));
    super.visitMethodInsn(opcode, owner, name, descriptor, isInterface);
  }

  /** Takes the types that the next instruction expects, with that on top of the stack last. */
  private void castOperands(Type... expected) {
    List<Object> stack = types.stack;
    if (stack == null) {
      return;
    }
    boolean[] isLost = new boolean[expected.length];
    int deepest = expected.length;
    int position = stack.size();
    for (int i = expected.length - 1; i >= 0; i--) {
      position -= expected[i].getSize();
      isLost[i] = isLost(stack.get(position), expected[i]);
      if (isLost[i]) {
        deepest = i;
      }
    }
    // A cast reaches only the top of the stack, so the operands wait in unused variables.
    int slot = types.locals.size();
    for (int i = expected.length - 1; i >= deepest; i--) {
      if (isLost[i]) {
        types.visitTypeInsn(CHECKCAST, expected[i].getInternalName());
      }
      types.visitVarInsn(expected[i].getOpcode(ISTORE), slot);
      slot += expected[i].getSize();
    }
    for (int i = deepest; i < expected.length; i++) {
      slot -= expected[i].getSize();
      types.visitVarInsn(expected[i].getOpcode(ILOAD), slot);
    }
  }

  /** Returns whether the verifier knows only {@code Object}, or an array of it, and needs more. */
  private boolean isLost(Object actual, Type expected) {
    if (!(actual instanceof String name)
        || !isObjectOrArrayOfIt(Type.getObjectType(name))
        || isObjectOrArrayOfIt(expected)) {
      return false;
    }
    // The verifier accepts any object for an interface, which may not even be accessible here.
    ClassInfo known = hierarchy.find(expected.getInternalName());
    return known == null || !known.isInterface;
  }

  private static boolean isObjectOrArrayOfIt(Type type) {
    Type element = type.getSort() == Type.ARRAY ? type.getElementType() : type;
    return element.getSort() == Type.OBJECT && element.getInternalName().equals(Names.OBJECT);
  }
}
