package scifs.jvm.rewrite;

import static org.objectweb.asm.Opcodes.*;
import static org.objectweb.asm.Opcodes.ACC_PUBLIC;
import static org.objectweb.asm.Opcodes.ACC_STATIC;
import static org.objectweb.asm.Opcodes.ALOAD;
import static org.objectweb.asm.Opcodes.ASTORE;
import static org.objectweb.asm.Opcodes.DUP;
import static org.objectweb.asm.Opcodes.IFNE;
import static org.objectweb.asm.Opcodes.INVOKESTATIC;
import static org.objectweb.asm.Opcodes.INVOKEVIRTUAL;

import org.objectweb.asm.Label;
import org.objectweb.asm.Type;
import org.objectweb.asm.tree.MethodNode;

/**
 * Protects native methods and JIT intrinsics from shared arguments, which need barriers.
 *
 * <p>Callers invoke a <em>guard</em> instead of such a method. If no argument needs barriers, it
 * calls the method. Otherwise it lends copies of the arrays to a native method, or calls a
 * duplicate of an intrinsic's bytecode, which the JIT does not recognize.
 */
final class Guards {
  static final String PREFIX = Names.PREFIX + "guard$";

  private static final String DUPLICATE = Names.PREFIX + "duplicate$";
  private static final String REFLECTED_ARRAY = "java/lang/reflect/Array";

  private Guards() {}

  /** Excludes methods that are handled otherwise, are caller-sensitive or only mark a pattern. */
  static boolean mayGuard(String owner, String method) {
    return switch (owner) {
      case Names.UNSAFE, "java/lang/reflect/Method", "java/lang/StringBuilder" -> false;
      case "java/lang/invoke/MethodHandle", "java/lang/invoke/VarHandle" -> false;
      default -> !method.startsWith("<") && !owner.startsWith("jdk/internal/reflect/");
    };
  }

  static boolean takesArray(String owner, String descriptor, boolean isNative) {
    int array = descriptor.indexOf('[');
    return array >= 0 && array < descriptor.indexOf(')')
        || (isNative ? isElementAccess(owner, descriptor) : descriptor.contains("/Object;J"));
  }

  static boolean isElementAccess(String owner, String descriptor) {
    return owner.equals(REFLECTED_ARRAY) && descriptor.startsWith("(Ljava/lang/Object;I");
  }

  /** Returns a copy of a method that has been rewritten. */
  static MethodNode duplicate(MethodNode method) {
    int access = method.access & ACC_STATIC | ACC_PRIVATE | ACC_SYNTHETIC;
    MethodNode copy = new MethodNode(access, DUPLICATE + method.name, method.desc, null, null);
    method.accept(copy);
    method.instructions.resetLabels();
    copy.visibleAnnotations = null;
    return copy;
  }

  static Code guard(ClassInfo owner, MethodNode method, boolean isNative) {
    boolean isStatic = (method.access & ACC_STATIC) != 0;
    String descriptor = isStatic ? method.desc : Code.withReceiver(owner.name, method.desc);
    Code code = new Code(owner.name, ACC_PUBLIC | ACC_STATIC, PREFIX + method.name, descriptor);
    Code.keepFromC1(code, code.firstFreeSlot());
    Label shared = new Label();
    int inputs = isNative ? 0 : IntrinsicInputs.countOf(owner.name, method.name);
    for (int i = 0; i < code.parameters.length; i++) {
      Type type = code.parameters[i];
      boolean isReceiver = i == 0 && !isStatic;
      if (isNative ? isLent(owner, code, i) : isReceiver || isArrayOrObject(type)) {
        code.loadParameter(i);
        if (!isReceiver && inputs > 0) {
          // The mirror of a replicated array has all elements, and reading them needs no barrier.
          code.runtime(Names.ELEMENTS, "isPaged", "(Ljava/lang/Object;)Z");
          inputs--;
        } else {
          code.runtime(Names.ADDRESSES, "isShared", "(Ljava/lang/Object;)Z");
        }
        code.visitJumpInsn(IFNE, shared);
      }
    }
    int invoke = isStatic ? INVOKESTATIC : INVOKEVIRTUAL;
    code.loadParameters(0);
    code.visitMethodInsn(invoke, owner.name, method.name, method.desc, false);
    for (int i = 0; isNative && i < code.parameters.length; i++) {
      if (isLent(owner, code, i)) {
        code.loadParameter(i);
        code.runtime(Names.ELEMENTS, "afterNativeStores", "(Ljava/lang/Object;)V");
      }
    }
    code.returnValue();
    code.place(shared);
    int loans = 0;
    if (isNative) {
      loans = lendArguments(owner, code);
    } else {
      code.loadParameters(0);
    }
    String target = isNative ? method.name : DUPLICATE + method.name;
    code.visitMethodInsn(invoke, owner.name, target, method.desc, false);
    for (int loan = 0; loan < loans; loan++) {
      code.visitVarInsn(ALOAD, code.firstFreeSlot() + loan);
      code.visitMethodInsn(INVOKEVIRTUAL, Names.LOAN, "writeBack", "()V", false);
    }
    code.returnValue();
    return code;
  }

  private static boolean isArrayOrObject(Type type) {
    return type.getSort() == Type.ARRAY || type.getDescriptor().equals("Ljava/lang/Object;");
  }

  private static boolean isLent(ClassInfo owner, Code code, int index) {
    return code.parameters[index].getSort() == Type.ARRAY
        || index == 0 && isElementAccess(owner.name, code.desc);
  }

  /** Pushes the arguments, with copies in place of arrays, and returns the number of loans. */
  private static int lendArguments(ClassInfo owner, Code code) {
    // In these packages, two integers after an array are always an offset and a length.
    boolean hasRanges =
        owner.name.startsWith("java/io/") || owner.name.startsWith("java/util/zip/");
    Type[] parameters = code.parameters;
    int loans = 0;
    for (int i = 0; i < parameters.length; i++) {
      code.loadParameter(i);
      if (!isLent(owner, code, i)) {
        continue;
      }
      boolean isElement = parameters[i].getSort() != Type.ARRAY;
      boolean isRange =
          isElement || hasRanges && isInt(parameters, i + 1) && isInt(parameters, i + 2);
      String range = "";
      if (isRange) {
        code.loadParameter(i + 1);
        range = "I";
      }
      if (isRange && !isElement) {
        code.loadParameter(i + 2);
        range = "II";
      }
      code.runtime(Names.LOAN, "of", "(Ljava/lang/Object;" + range + ")L" + Names.LOAN + ";");
      code.visitInsn(DUP);
      code.visitVarInsn(ASTORE, code.firstFreeSlot() + loans++);
      code.visitMethodInsn(INVOKEVIRTUAL, Names.LOAN, "array", "()Ljava/lang/Object;", false);
      code.cast(parameters[i]);
      if (isRange) {
        code.visitVarInsn(ALOAD, code.firstFreeSlot() + loans - 1);
        code.visitMethodInsn(INVOKEVIRTUAL, Names.LOAN, "offset", "()I", false);
        i++;
      }
    }
    return loans;
  }

  private static boolean isInt(Type[] parameters, int index) {
    return index < parameters.length && parameters[index].getSort() == Type.INT;
  }
}
