package scifs.jvm.rewrite;

import static org.objectweb.asm.Opcodes.ACC_NATIVE;
import static org.objectweb.asm.Opcodes.ACC_PRIVATE;
import static org.objectweb.asm.Opcodes.ACC_STATIC;
import static org.objectweb.asm.Opcodes.ACC_SYNTHETIC;
import static org.objectweb.asm.Opcodes.ACONST_NULL;
import static org.objectweb.asm.Opcodes.INVOKESPECIAL;
import static org.objectweb.asm.Opcodes.INVOKESTATIC;

import java.util.List;
import org.objectweb.asm.Type;
import org.objectweb.asm.tree.MethodNode;

/**
 * Gives a native method a body, so that it can be forwarded. The body calls a new private native
 * method, which the JVM links to the same function as the original.
 */
final class NativeWrappers {
  private NativeWrappers() {}

  /**
   * Wraps a method of the application, and returns the method to add. The agent tells the JVM to
   * ignore the prefix of the new name.
   */
  static MethodNode wrapInApplication(ClassInfo owner, MethodNode method) {
    MethodNode renamed = privateCopy(method, Names.NATIVE_PREFIX + method.name, method.desc);
    Code code = new Code(owner.name, method.access, method.name, method.desc);
    code.runtime(Names.NATIVE_ACCESS, "beforeCall", "()V");
    code.loadParameters(0);
    int invoke = (method.access & ACC_STATIC) != 0 ? INVOKESTATIC : INVOKESPECIAL;
    code.visitMethodInsn(invoke, owner.name, renamed.name, renamed.desc, false);
    code.runtime(Names.NATIVE_ACCESS, "afterCall", "()V");
    code.returnValue();
    install(code, method);
    method.maxLocals = code.firstFreeSlot();
    new MonitorRewriter(owner, method).rewrite(true);
    return renamed;
  }

  /**
   * Wraps a method that the JVM may call before the agent has started, and returns the method to
   * add. That is an overload, because the name of a JNI function need not include the parameters,
   * and C ignores an additional argument.
   */
  static MethodNode wrapInJdk(ClassInfo owner, MethodNode method) {
    String descriptor = method.desc.replace(")", "Ljava/lang/Void;)");
    MethodNode overload = privateCopy(method, method.name, descriptor);
    Code code = new Code(owner.name, method.access, method.name, method.desc);
    code.loadParameters(0);
    code.visitInsn(ACONST_NULL);
    code.visitMethodInsn(INVOKESPECIAL, owner.name, overload.name, overload.desc, false);
    code.returnValue();
    install(code, method);
    return overload;
  }

  /** Lets the job warn if a wrapper takes a number that may be a pointer of another JVM. */
  static void reportNumbers(MethodNode wrapper) {
    if (List.of(Type.getArgumentTypes(wrapper.desc)).contains(Type.LONG_TYPE)) {
      Code code = new Code();
      code.runtime(Names.GATEWAY + "Pointers", "beforePassingNumber", "()V");
      wrapper.instructions.insert(code.instructions);
    }
  }

  private static MethodNode privateCopy(MethodNode method, String name, String descriptor) {
    int access = (method.access & ACC_STATIC) | ACC_PRIVATE | ACC_NATIVE | ACC_SYNTHETIC;
    return new MethodNode(access, name, descriptor, null, null);
  }

  private static void install(Code body, MethodNode method) {
    method.access &= ~ACC_NATIVE;
    method.instructions = body.instructions;
  }
}
