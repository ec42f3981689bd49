package scifs.jvm.image;

import static org.objectweb.asm.Opcodes.ACC_FINAL;
import static org.objectweb.asm.Opcodes.ACC_PUBLIC;
import static org.objectweb.asm.Opcodes.ACC_STATIC;
import static org.objectweb.asm.Opcodes.INVOKEVIRTUAL;
import static org.objectweb.asm.Opcodes.PUTSTATIC;
import static org.objectweb.asm.Opcodes.V17;

import org.objectweb.asm.Type;
import org.objectweb.asm.tree.ClassNode;
import org.objectweb.asm.tree.MethodNode;
import scifs.jvm.rewrite.Code;
import scifs.jvm.rewrite.Names;

/** Generates the class of the runtime through which rewritten code uses {@code Unsafe}. */
final class RawMemory {
  private static final String OBJECT = "Ljava/lang/Object;";

  private RawMemory() {}

  static ClassNode newClass(String name) {
    ClassNode node = new ClassNode();
    node.visit(V17, ACC_PUBLIC | ACC_FINAL, name, null, Names.OBJECT, null);
    return node;
  }

  static Code newMethod(ClassNode owner, String name, String descriptor) {
    Code code = new Code(owner.name, ACC_PUBLIC | ACC_STATIC, name, descriptor);
    owner.methods.add(code);
    return code;
  }

  /**
   * Generates {@code Raw}, a subclass of {@code Unsafe} in an exported package. Through its one
   * instance, code outside {@code java.base} can call the inherited intrinsics.
   */
  static ClassNode subclassOfUnsafe() {
    ClassNode node = newClass(Names.RAW);
    node.superName = Names.UNSAFE;
    String descriptor = "L" + Names.RAW + ";";
    node.visitField(ACC_PUBLIC | ACC_STATIC | ACC_FINAL, "INSTANCE", descriptor, null, null);
    Code code = new Code(node.name, ACC_STATIC, "<clinit>", "()V");
    code.runtime(Names.UNSAFE, "getUnsafe", "()L" + Names.UNSAFE + ";");
    code.visitLdcInsn(Type.getObjectType(Names.RAW));
    code.visitMethodInsn(
        INVOKEVIRTUAL, Names.UNSAFE, "allocateInstance", "(Ljava/lang/Class;)" + OBJECT, false);
    code.cast(Type.getObjectType(Names.RAW));
    code.visitFieldInsn(PUTSTATIC, Names.RAW, "INSTANCE", descriptor);
    code.returnValue();
    node.methods.add(code);
    return node;
  }

  /** Lets {@code Unsafe} have a subclass. Its methods become final instead, as the JIT needs. */
  static void allowSubclass(ClassNode unsafe) {
    unsafe.access &= ~ACC_FINAL;
    for (MethodNode method : unsafe.methods) {
      if ((method.access & ACC_STATIC) == 0 && !method.name.equals("<init>")) {
        method.access |= ACC_FINAL;
      }
    }
  }
}
