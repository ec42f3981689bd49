package scifs.jvm.rewrite;

import static org.objectweb.asm.Opcodes.AASTORE;
import static org.objectweb.asm.Opcodes.ACC_FINAL;
import static org.objectweb.asm.Opcodes.ACC_PRIVATE;
import static org.objectweb.asm.Opcodes.ACC_PUBLIC;
import static org.objectweb.asm.Opcodes.ACC_STATIC;
import static org.objectweb.asm.Opcodes.ACONST_NULL;
import static org.objectweb.asm.Opcodes.ALOAD;
import static org.objectweb.asm.Opcodes.ANEWARRAY;
import static org.objectweb.asm.Opcodes.DUP;
import static org.objectweb.asm.Opcodes.GETFIELD;
import static org.objectweb.asm.Opcodes.IFNULL;
import static org.objectweb.asm.Opcodes.INVOKEINTERFACE;
import static org.objectweb.asm.Opcodes.IRETURN;
import static org.objectweb.asm.Opcodes.NOP;
import static org.objectweb.asm.Opcodes.POP;
import static org.objectweb.asm.Opcodes.PUTFIELD;

import org.objectweb.asm.Label;
import org.objectweb.asm.Type;
import org.objectweb.asm.tree.MethodInsnNode;
import org.objectweb.asm.tree.MethodNode;

/**
 * Generates the code that lets a method run in another JVM. Such a method starts by asking for a
 * <em>route</em>. If there is one, it passes its receiver and arguments to that in an array.
 */
final class Forwarding {
  static final String ROUTE = Names.GATEWAY + "Route";
  private static final String LINKS = Names.GATEWAY + "Links";
  private static final String NATIVE_CODE = Names.GATEWAY + "NativeCode";
  private static final String OBJECT = "Ljava/lang/Object;";
  private static final int NO_INSTANCE = -1;

  private Forwarding() {}

  /** Makes an instance method of a bound class follow the link of its receiver. */
  static void followLink(String owner, MethodNode method) {
    Code code = new Code();
    Label body = new Label();
    code.visitVarInsn(ALOAD, 0);
    code.visitFieldInsn(GETFIELD, owner, Names.LINK, OBJECT);
    code.visitJumpInsn(IFNULL, body);
    code.visitVarInsn(ALOAD, 0);
    code.visitFieldInsn(GETFIELD, owner, Names.LINK, OBJECT);
    code.runtime(LINKS, "route", "(" + OBJECT + ")L" + ROUTE + ";");
    followRoute(code, owner, method, body);
    method.instructions.insert(code.instructions);
  }

  /** Makes the wrapper of one of the application's native methods run where its library is. */
  static void followLibrary(String owner, MethodNode wrapper) {
    followLibrary(owner, wrapper, (wrapper.access & ACC_STATIC) != 0 ? NO_INSTANCE : 0);
  }

  /**
   * Generates a method that calls a static native one in the JVM of an instance, which is its last
   * parameter. The streams of zstd-jni, for one, pass their pointers to static methods.
   */
  static Code callForInstance(MethodInsnNode target, String name, String descriptor) {
    Code code = new Code(target.owner, ACC_PRIVATE | ACC_STATIC, name, descriptor);
    code.loadParameters(0);
    code.visitInsn(POP);
    target.accept(code);
    code.returnValue();
    followLibrary(target.owner, code, code.firstFreeSlot() - 1);
    return code;
  }

  private static void followLibrary(String owner, MethodNode wrapper, int instanceSlot) {
    Code code = new Code();
    code.visitLdcInsn(Type.getObjectType(owner));
    if (instanceSlot == NO_INSTANCE) {
      code.visitInsn(ACONST_NULL);
    } else {
      code.visitVarInsn(ALOAD, instanceSlot);
      code.visitFieldInsn(GETFIELD, owner, Names.LINK, OBJECT);
    }
    code.runtime(NATIVE_CODE, "route", "(Ljava/lang/Class;" + OBJECT + ")L" + ROUTE + ";");
    followRoute(code, owner, wrapper, new Label());
    wrapper.instructions.insert(code.instructions);
  }

  /** Lets rank 0 claim a static initializer before this JVM tries to. */
  static void initializeOnFirstRank(String owner, MethodNode initializer) {
    Code code = new Code();
    code.visitLdcInsn(Type.getObjectType(owner));
    code.runtime(NATIVE_CODE, "initializeOnFirstRank", "(Ljava/lang/Class;)V");
    initializer.instructions.insert(code.instructions);
  }

  /** Consumes a route. Continues at the label, which it places, if the route is null. */
  static void followRoute(Code code, String owner, MethodNode method, Label body) {
    Type[] parameters = Code.parametersOf(owner, method.access, method.desc);
    Label here = new Label();
    code.visitInsn(DUP);
    code.visitJumpInsn(IFNULL, here);
    code.visitLdcInsn(Type.getObjectType(owner));
    boolean isStatic = (method.access & ACC_STATIC) != 0;
    code.visitLdcInsn((isStatic ? Names.STATIC_METHOD : "") + method.name + method.desc);
    pushArguments(code, parameters);
    String call = "(Ljava/lang/Class;Ljava/lang/String;[" + OBJECT + ")" + OBJECT;
    code.visitMethodInsn(INVOKEINTERFACE, ROUTE, "call", call, true);
    returnUnboxed(code, Type.getReturnType(method.desc));

    code.place(here, parameters, ROUTE);
    code.visitInsn(POP);
    code.place(body, parameters);
    // The body may start with a frame of its own.
    code.visitInsn(NOP);
  }

  /** Pushes an array with the boxed values of the parameters. */
  static void pushArguments(Code code, Type[] parameters) {
    code.visitLdcInsn(parameters.length);
    code.visitTypeInsn(ANEWARRAY, Names.OBJECT);
    for (int i = 0; i < parameters.length; i++) {
      Type type = parameters[i];
      code.visitInsn(DUP);
      code.visitLdcInsn(i);
      code.load(type, Code.slot(parameters, i));
      code.box(type);
      code.visitInsn(AASTORE);
    }
  }

  private static void returnUnboxed(Code code, Type type) {
    if (type.getSort() != Type.VOID) {
      code.unbox(type);
    }
    code.visitInsn(type.getOpcode(IRETURN));
  }

  /** Generates the method through which other classes access a field of a bound object. */
  static Code accessor(FieldInfo field, boolean isSetter) {
    String owner = field.owner.name;
    String descriptor = isSetter ? field.setterDescriptor() : field.getterDescriptor();
    Code code = new Code(owner, ACC_PUBLIC | ACC_FINAL, field.accessorName(), descriptor);
    code.loadParameters(0);
    int opcode = isSetter ? PUTFIELD : GETFIELD;
    code.visitFieldInsn(opcode, owner, field.name, field.type.getDescriptor());
    code.returnValue();
    followLink(owner, code);
    return code;
  }
}
