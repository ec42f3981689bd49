package scifs.jvm.image;

import static org.objectweb.asm.Opcodes.ACC_FINAL;
import static org.objectweb.asm.Opcodes.ACC_PUBLIC;
import static org.objectweb.asm.Opcodes.ACC_STATIC;
import static org.objectweb.asm.Opcodes.ACONST_NULL;
import static org.objectweb.asm.Opcodes.DUP2;
import static org.objectweb.asm.Opcodes.IFNE;
import static org.objectweb.asm.Opcodes.INVOKESTATIC;
import static org.objectweb.asm.Opcodes.INVOKEVIRTUAL;
import static org.objectweb.asm.Opcodes.LCMP;
import static org.objectweb.asm.Opcodes.LCONST_0;
import static org.objectweb.asm.Opcodes.V17;

import java.util.List;
import java.util.regex.Pattern;
import org.objectweb.asm.Label;
import org.objectweb.asm.Type;
import org.objectweb.asm.tree.ClassNode;
import org.objectweb.asm.tree.MethodNode;
import scifs.jvm.rewrite.Code;
import scifs.jvm.rewrite.Names;

/** Generates the two classes of the runtime that repeat one pattern for every type. */
final class RawMemory {
  private static final String OBJECT = "Ljava/lang/Object;";
  private static final String BASE_AND_OFFSET = "(" + OBJECT + "J";

  /** The methods of {@code Unsafe} that are neither atomic nor ordered. */
  private static final Pattern PLAIN_ACCESS =
      Pattern.compile("(get|put)[A-Z][a-z]+(Unaligned)?|setMemory");

  private RawMemory() {}

  private static ClassNode newClass(String name) {
    ClassNode node = new ClassNode();
    node.visit(V17, ACC_PUBLIC | ACC_FINAL, name, null, Names.OBJECT, null);
    return node;
  }

  private static Code newMethod(ClassNode owner, String name, String descriptor) {
    Code code = new Code(owner.name, ACC_PUBLIC | ACC_STATIC, name, descriptor);
    code.forceInline();
    owner.methods.add(code);
    return code;
  }

  /**
   * Generates {@code Raw}. For each type, it has {@code getInt(holder, address)} and {@code putInt}
   * with their volatile variants, and {@code loadInt(array, mark, index)} and {@code storeInt}.
   */
  static ClassNode accessors() {
    ClassNode node = newClass(Names.RAW);
    for (String descriptor : List.of("Z", "B", "C", "S", "I", "J", "F", "D", OBJECT)) {
      for (boolean isWrite : new boolean[] {false, true}) {
        String rest = isWrite ? descriptor + ")V" : ")" + descriptor;
        Type type = Type.getType(descriptor);
        String verb = isWrite ? "put" : "get";
        for (String order : List.of("", "Volatile")) {
          Code code = newMethod(node, verb + Code.kind(type) + order, BASE_AND_OFFSET + rest);
          if (descriptor.equals(OBJECT)) {
            code.loadParameters(0);
            code.runtime(Names.REFERENCES, verb + order, code.desc);
          } else {
            code.visitMethodInsn(
                INVOKESTATIC, Names.UNSAFE, "getUnsafe", "()L" + Names.UNSAFE + ";", false);
            code.visitInsn(ACONST_NULL);
            code.loadParameters(1);
            code.visitMethodInsn(INVOKEVIRTUAL, Names.UNSAFE, code.name, code.desc, false);
            keepAlive(code, 0);
          }
          code.returnValue();
        }
        Code code =
            newMethod(
                node, (isWrite ? "store" : "load") + Code.kind(type), BASE_AND_OFFSET + "I" + rest);
        code.loadParameter(0);
        for (int i = 0; i < 3; i++) {
          code.loadParameter(i);
        }
        code.visitLdcInsn(Code.shift(type));
        code.runtime(Names.ELEMENTS, "address", BASE_AND_OFFSET + "II)J");
        if (isWrite && descriptor.equals(OBJECT)) {
          code.loadParameter(0);
          code.loadParameter(3);
          code.runtime(Names.ELEMENTS, "checkStore", "(" + OBJECT + OBJECT + ")V");
        }
        code.loadParameters(3);
        code.runtime(Names.RAW, verb + Code.kind(type), BASE_AND_OFFSET + rest);
        code.returnValue();
      }
    }
    return node;
  }

  private static void keepAlive(Code code, int parameter) {
    code.loadParameter(parameter);
    code.visitMethodInsn(
        INVOKESTATIC, "java/lang/ref/Reference", "reachabilityFence", "(" + OBJECT + ")V", false);
  }

  /** Generates {@code SharedUnsafe}, which wraps each method that takes an object and an offset. */
  static ClassNode unsafeWrappers(ClassNode unsafe) {
    ClassNode node = newClass(Names.SHARED_UNSAFE);
    for (MethodNode method : unsafe.methods) {
      if ((method.access & (ACC_PUBLIC | ACC_STATIC)) == ACC_PUBLIC
          && method.desc.startsWith(BASE_AND_OFFSET)) {
        Code code = newMethod(node, method.name, Code.withReceiver(Names.UNSAFE, method.desc));
        if (method.name.startsWith("copy")) {
          wrapCopy(code, method);
        } else {
          wrapAccess(code, method);
        }
        code.returnValue();
      }
    }
    return node;
  }

  private static void wrapCopy(Code code, MethodNode method) {
    code.loadParameter(0);
    for (int base = 1; base <= 3; base += 2) {
      for (String part : List.of("base", "offset")) {
        code.loadParameter(base);
        code.loadParameter(base + 1);
        code.runtime(
            Names.UNSAFE_ACCESS,
            part,
            BASE_AND_OFFSET + ")" + (part.equals("base") ? OBJECT : "J"));
      }
    }
    code.loadParameters(5);
    code.visitMethodInsn(INVOKEVIRTUAL, Names.UNSAFE, method.name, method.desc, false);
    keepAlive(code, 1);
    keepAlive(code, 3);
  }

  private static void wrapAccess(Code code, MethodNode method) {
    Label shared = new Label();
    boolean isReference = method.name.contains("Reference") || method.name.contains("Object");
    boolean isPlain = PLAIN_ACCESS.matcher(method.name).matches();
    code.loadParameter(1);
    code.loadParameter(2);
    code.runtime(
        Names.UNSAFE_ACCESS,
        isPlain || isReference ? "locate" : "locateStrict",
        BASE_AND_OFFSET + ")J");
    code.visitInsn(DUP2);
    code.store(Type.LONG_TYPE, code.firstFreeSlot());
    code.visitInsn(LCONST_0);
    code.visitInsn(LCMP);
    code.visitJumpInsn(IFNE, shared);
    code.loadParameters(0);
    code.visitMethodInsn(INVOKEVIRTUAL, Names.UNSAFE, method.name, method.desc, false);
    code.returnValue();
    Type[] locals = java.util.Arrays.copyOf(code.parameters, code.parameters.length + 1);
    locals[code.parameters.length] = Type.LONG_TYPE;
    code.place(shared, locals);
    code.loadParameter(isReference ? 1 : 0);
    if (!isReference) {
      code.visitInsn(ACONST_NULL);
    }
    code.load(Type.LONG_TYPE, code.firstFreeSlot());
    code.loadParameters(3);
    if (isReference) {
      code.runtime(Names.REFERENCES, referenceOperation(method.name), method.desc);
    } else {
      code.visitMethodInsn(INVOKEVIRTUAL, Names.UNSAFE, method.name, method.desc, false);
      keepAlive(code, 1);
    }
  }

  /** Returns an operation of {@code References} that orders at least as strongly. */
  private static String referenceOperation(String name) {
    String operation = name.replaceFirst("(Reference|Object).*", "").replace("weakC", "c");
    boolean isPlain = name.endsWith("Reference") || name.endsWith("Object");
    return operation.length() == 3 && !isPlain ? operation + "Volatile" : operation;
  }
}
