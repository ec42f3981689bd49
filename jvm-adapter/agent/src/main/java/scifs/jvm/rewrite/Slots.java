package scifs.jvm.rewrite;

import static org.objectweb.asm.Opcodes.ACONST_NULL;
import static org.objectweb.asm.Opcodes.ALOAD;
import static org.objectweb.asm.Opcodes.ARRAYLENGTH;
import static org.objectweb.asm.Opcodes.GETSTATIC;
import static org.objectweb.asm.Opcodes.IFNULL;
import static org.objectweb.asm.Opcodes.INVOKEVIRTUAL;
import static org.objectweb.asm.Opcodes.LCONST_0;
import static org.objectweb.asm.Opcodes.POP;

import org.objectweb.asm.Label;
import org.objectweb.asm.Type;

/**
 * Generates accesses to the fields and elements in the shared heap. An access consists of {@link
 * #begin}, the code that pushes the address and any value, and {@link #get} or {@link #put}.
 *
 * <p>Primitive values are accessed with the intrinsics of {@code Unsafe} themselves. A method
 * around them would be profiled by all threads at once, and use up the JIT's budget for inlining.
 */
final class Slots {
  private static final String BASE_AND_OFFSET = "(Ljava/lang/Object;J";

  private final Code code;

  /** The code is part of the image, so it may run before {@code Unsafe} is ready. */
  private final boolean isInImage;

  Slots(Code code, Hierarchy hierarchy) {
    this.code = code;
    this.isInImage = hierarchy.isImage();
  }

  private static boolean isReference(Type type) {
    return type.getSort() >= Type.ARRAY;
  }

  private void loadUnsafe() {
    if (isInImage) {
      code.visitFieldInsn(GETSTATIC, Names.MARKS, "unsafe", "L" + Names.UNSAFE + ";");
    } else {
      code.visitFieldInsn(GETSTATIC, Names.RAW, "INSTANCE", "L" + Names.RAW + ";");
    }
  }

  private void callUnsafe(String method, String descriptor) {
    code.visitMethodInsn(
        INVOKEVIRTUAL, isInImage ? Names.UNSAFE : Names.RAW, method, descriptor, false);
  }

  /** Pushes the mark word of the first parameter, or jumps if nothing can be shared yet. */
  void loadMark(Label inactive) {
    if (isInImage) {
      loadUnsafe();
      code.visitJumpInsn(IFNULL, inactive);
    }
    // Unsafe does not check for null.
    code.loadParameter(0);
    code.visitInsn(ARRAYLENGTH);
    code.visitInsn(POP);
    loadUnsafe();
    code.loadParameter(0);
    code.visitInsn(LCONST_0);
    callUnsafe("getLong", BASE_AND_OFFSET + ")J");
  }

  /** The holder is the class of a static field, or null for the first parameter. */
  void begin(Type type, Type holder) {
    if (!isReference(type)) {
      loadUnsafe();
      code.visitInsn(ACONST_NULL);
    } else if (holder == null) {
      code.loadParameter(0);
    } else {
      code.visitLdcInsn(holder);
    }
  }

  void get(Type type, boolean isVolatile) {
    String order = isVolatile ? "Volatile" : "";
    if (isReference(type)) {
      code.runtime(Names.REFERENCES, "get" + order, BASE_AND_OFFSET + ")Ljava/lang/Object;");
      code.cast(type);
    } else {
      callUnsafe("get" + Code.kind(type) + order, BASE_AND_OFFSET + ")" + type.getDescriptor());
    }
  }

  void put(Type type, boolean isVolatile) {
    String order = isVolatile ? "Volatile" : "";
    if (isReference(type)) {
      code.runtime(Names.REFERENCES, "put" + order, BASE_AND_OFFSET + "Ljava/lang/Object;)V");
    } else {
      callUnsafe("put" + Code.kind(type) + order, BASE_AND_OFFSET + type.getDescriptor() + ")V");
    }
  }

  /**
   * Keeps the first parameter, and with it the shared object, alive until here. To HotSpot, any use
   * of a variable is what {@code Reference.reachabilityFence} is.
   */
  void keepHolderAlive() {
    code.visitVarInsn(ALOAD, 0);
    code.visitInsn(POP);
  }
}
