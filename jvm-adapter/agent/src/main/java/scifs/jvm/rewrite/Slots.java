package scifs.jvm.rewrite;

import static org.objectweb.asm.Opcodes.ACONST_NULL;
import static org.objectweb.asm.Opcodes.ALOAD;
import static org.objectweb.asm.Opcodes.GETSTATIC;
import static org.objectweb.asm.Opcodes.IFNULL;
import static org.objectweb.asm.Opcodes.INVOKEVIRTUAL;
import static org.objectweb.asm.Opcodes.LCONST_0;
import static org.objectweb.asm.Opcodes.POP;

import org.objectweb.asm.Label;
import org.objectweb.asm.Type;

/**
 * Generates accesses to the elements of paged arrays. An access consists of {@link #begin}, the
 * code that pushes the address and any value, and {@link #get} or {@link #put}.
 *
 * <p>They use the intrinsics of {@code Unsafe} themselves. A method around them would be profiled
 * by all threads at once, and use up the JIT's budget for inlining.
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
    loadUnsafe();
    code.loadParameter(0);
    code.visitInsn(LCONST_0);
    callUnsafe("getLong", BASE_AND_OFFSET + ")J");
  }

  void begin() {
    loadUnsafe();
    code.visitInsn(ACONST_NULL);
  }

  void get(Type type) {
    callUnsafe("get" + Code.kind(type), BASE_AND_OFFSET + ")" + type.getDescriptor());
  }

  void put(Type type) {
    callUnsafe("put" + Code.kind(type), BASE_AND_OFFSET + type.getDescriptor() + ")V");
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
