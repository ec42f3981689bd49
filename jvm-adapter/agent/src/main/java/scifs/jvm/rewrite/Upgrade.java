package scifs.jvm.rewrite;

import static org.objectweb.asm.Opcodes.*;

import org.objectweb.asm.ClassReader;
import org.objectweb.asm.ClassVisitor;
import org.objectweb.asm.ClassWriter;
import org.objectweb.asm.MethodVisitor;
import org.objectweb.asm.commons.JSRInlinerAdapter;

/** Adds stack map frames to classes from before Java 7. The rewriter takes types from them. */
final class Upgrade extends ClassVisitor {
  private Upgrade(ClassVisitor next) {
    super(ASM9, next);
  }

  static byte[] addFrames(ClassReader reader, Hierarchy hierarchy) {
    ClassWriter writer =
        new ClassWriter(ClassWriter.COMPUTE_FRAMES) {
          @Override
          protected String getCommonSuperClass(String first, String second) {
            return hierarchy.commonSuperclass(first, second);
          }
        };
    reader.accept(new Upgrade(writer), ClassReader.SKIP_FRAMES);
    return writer.toByteArray();
  }

  @Override
  public void visit(
      int version, int access, String name, String signature, String parent, String[] interfaces) {
    int strict = (access & ACC_INTERFACE) != 0 ? access & ~ACC_SUPER | ACC_ABSTRACT : access;
    super.visit(V1_8, strict, name, signature, parent, interfaces);
  }

  @Override
  public void visitInnerClass(String name, String outer, String inner, int access) {
    int strict = (access & ACC_INTERFACE) != 0 ? access & ~ACC_SUPER | ACC_ABSTRACT : access;
    super.visitInnerClass(name, outer, inner, strict);
  }

  @Override
  public MethodVisitor visitMethod(
      int access, String name, String descriptor, String signature, String[] exceptions) {
    int strict = name.equals("<clinit>") ? ACC_STATIC : access;
    MethodVisitor next = super.visitMethod(strict, name, descriptor, signature, exceptions);
    return new JSRInlinerAdapter(next, strict, name, descriptor, signature, exceptions);
  }
}
