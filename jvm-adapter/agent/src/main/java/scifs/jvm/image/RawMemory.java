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
import static org.objectweb.asm.Opcodes.PUTSTATIC;
import static org.objectweb.asm.Opcodes.V17;

import java.util.List;
import java.util.regex.Pattern;
import org.objectweb.asm.Label;
import org.objectweb.asm.Type;
import org.objectweb.asm.tree.ClassNode;
import org.objectweb.asm.tree.MethodNode;
import scifs.jvm.rewrite.Code;
import scifs.jvm.rewrite.Names;

/** Generates the two classes of the runtime through which rewritten code uses {@code Unsafe}. */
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
        String descriptor = Code.withReceiver(Names.UNSAFE, method.desc);
        Code shared = newMethod(node, method.name + "Shared", descriptor);
        shared.visitAnnotation("Ljdk/internal/vm/annotation/DontInline;", true);
        boolean isCopy = method.name.startsWith("copy");
        if (isCopy) {
          wrapCopy(shared, method);
        } else {
          wrapAccess(shared, method);
        }
        shared.returnValue();
        dispatch(newMethod(node, method.name, descriptor), method, shared, isCopy);
      }
    }
    return node;
  }

  /** All callers have one profile here, so even a rare shared path would be compiled into each. */
  private static void dispatch(Code code, MethodNode local, Code shared, boolean hasTwoBases) {
    code.forceInline();
    Label mayBeShared = new Label();
    for (int base : hasTwoBases ? List.of(1, 3) : List.of(1)) {
      code.loadParameter(base);
      code.runtime(Names.UNSAFE_ACCESS, "mayBeShared", "(" + OBJECT + ")Z");
      code.visitJumpInsn(IFNE, mayBeShared);
    }
    code.loadParameters(0);
    code.visitMethodInsn(INVOKEVIRTUAL, Names.UNSAFE, local.name, local.desc, false);
    code.returnValue();
    code.place(mayBeShared);
    code.loadParameters(0);
    code.runtime(Names.SHARED_UNSAFE, shared.name, shared.desc);
    code.returnValue();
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
