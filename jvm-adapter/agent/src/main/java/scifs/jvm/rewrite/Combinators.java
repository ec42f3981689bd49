package scifs.jvm.rewrite;

import static org.objectweb.asm.Opcodes.*;

import org.objectweb.asm.Type;
import org.objectweb.asm.tree.AbstractInsnNode;
import org.objectweb.asm.tree.FrameNode;
import org.objectweb.asm.tree.MethodNode;

/**
 * Makes each of the JDK's methods that create a method handle or a var handle record its call, so
 * that another JVM can repeat it.
 */
final class Combinators {
  private static final String INVOKE = "java/lang/invoke/";
  private static final String OBJECT = "Ljava/lang/Object;";

  /** The part of {@code asType} that runs if its cache misses. Inexact calls use the rest. */
  private static final String AS_TYPE = "asTypeUncached";

  private Combinators() {}

  static boolean includes(String owner, MethodNode method) {
    boolean returnsHandle =
        method.desc.endsWith(")L" + INVOKE + "MethodHandle;")
            || method.desc.endsWith(")L" + INVOKE + "VarHandle;");
    if (!returnsHandle || method.instructions.size() == 0) {
      return false;
    }
    boolean isPublic = (method.access & ACC_PUBLIC) != 0;
    return switch (owner) {
      case INVOKE + "MethodHandles", INVOKE + "MethodHandles$Lookup" -> isPublic;
      case INVOKE + "MutableCallSite", INVOKE + "VolatileCallSite" ->
          method.name.equals("dynamicInvoker");
      case "jdk/internal/foreign/Utils" -> isPublic;
      default ->
          owner.startsWith(INVOKE)
              && (owner.equals(INVOKE + "MethodHandle") && isPublic && !method.name.equals("asType")
                  || method.name.equals(AS_TYPE)
                  || method.name.equals("toMethodHandle")
                  || method.name.startsWith("withInvoke"));
    };
  }

  /** Saves the arguments on entry, because the method may assign its parameters. */
  static void record(String owner, MethodNode method) {
    int saved = method.maxLocals++;
    for (AbstractInsnNode instruction : method.instructions.toArray()) {
      if (instruction instanceof FrameNode frame) {
        frame.local = Frames.declare(frame.local, saved, "[" + OBJECT);
      } else if (instruction.getOpcode() == ARETURN) {
        Code code = new Code();
        code.visitInsn(DUP);
        code.visitLdcInsn(Type.getObjectType(owner));
        code.visitLdcInsn(method.name + method.desc);
        code.visitVarInsn(ALOAD, saved);
        String parameters = OBJECT + "Ljava/lang/Class;Ljava/lang/String;[" + OBJECT;
        code.runtime(Names.RECIPES, "record", "(" + parameters + ")V");
        method.instructions.insertBefore(instruction, code.instructions);
      }
    }
    Type[] parameters = Code.parametersOf(owner, method.access, method.desc);
    Code code = new Code();
    Forwarding.pushArguments(code, parameters);
    code.visitVarInsn(ASTORE, saved);
    for (int i = 0; i < parameters.length; i++) {
      // The caller may change these afterwards. An object that is bound, in contrast, is the same.
      if (parameters[i].getSort() == Type.ARRAY
          || parameters[i].getDescriptor().equals("Ljava/util/List;")) {
        code.visitVarInsn(ALOAD, saved);
        code.visitLdcInsn(i);
        code.runtime(Names.RECIPES, "copyArgument", "([" + OBJECT + "I)V");
      }
    }
    method.instructions.insert(code.instructions);
  }
}
