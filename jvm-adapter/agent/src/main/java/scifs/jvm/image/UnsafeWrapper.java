package scifs.jvm.image;

import static org.objectweb.asm.Opcodes.ACC_PUBLIC;
import static org.objectweb.asm.Opcodes.ACC_STATIC;
import static org.objectweb.asm.Opcodes.DUP;
import static org.objectweb.asm.Opcodes.GETSTATIC;
import static org.objectweb.asm.Opcodes.IFEQ;
import static org.objectweb.asm.Opcodes.IFNE;
import static org.objectweb.asm.Opcodes.INVOKEVIRTUAL;
import static org.objectweb.asm.Opcodes.LCONST_0;
import static org.objectweb.asm.Opcodes.POP;

import java.util.List;
import java.util.regex.Pattern;
import org.objectweb.asm.Label;
import org.objectweb.asm.Type;
import org.objectweb.asm.tree.ClassNode;
import org.objectweb.asm.tree.MethodNode;
import scifs.jvm.rewrite.Code;
import scifs.jvm.rewrite.Names;
import scifs.jvm.runtime.mirror.Update;

/**
 * Generates the two methods of {@code SharedUnsafe} for one method of {@code Unsafe}. The first is
 * inlined, and makes the JVM's own access if it can. All callers have one profile there, so even a
 * rare shared path would be compiled into each. That path is therefore a call of the second.
 */
final class UnsafeWrapper {
  private static final String OBJECT = "Ljava/lang/Object;";
  private static final String BASE_AND_OFFSET = "(" + OBJECT + "J";

  /** The methods of {@code Unsafe} that are neither atomic nor ordered. */
  private static final Pattern PLAIN_ACCESS =
      Pattern.compile("(get|put)[A-Z][a-z]+(Unaligned)?|\\w+Memory");

  // The parameters of a wrapper. A copy has its target and its size after its source.
  private static final int BASE = 1;
  private static final int OFFSET = 2;
  private static final int VALUE = 3;
  private static final int TARGET_BASE = 3;
  private static final int COPIED_BYTES = 5;

  private final MethodNode method;
  private final String descriptor;
  private final boolean isReference;
  private final boolean isPlain;
  private final boolean isLoad;
  private final boolean isCopy;

  private UnsafeWrapper(MethodNode method) {
    this.method = method;
    descriptor = Code.withReceiver(Names.UNSAFE, method.desc);
    isReference = method.name.contains("Reference") || method.name.contains("Object");
    isPlain = PLAIN_ACCESS.matcher(method.name).matches();
    isLoad = method.name.startsWith("get") && !method.name.startsWith("getAnd");
    isCopy = method.name.startsWith("copy");
  }

  /** Wraps each method that takes an object and an offset. */
  static ClassNode generateAll(ClassNode unsafe) {
    ClassNode node = RawMemory.newClass(Names.SHARED_UNSAFE);
    for (MethodNode method : unsafe.methods) {
      if ((method.access & (ACC_PUBLIC | ACC_STATIC)) == ACC_PUBLIC
          && method.desc.startsWith(BASE_AND_OFFSET)) {
        UnsafeWrapper wrapper = new UnsafeWrapper(method);
        wrapper.generateFirst(RawMemory.newMethod(node, method.name, wrapper.descriptor));
        wrapper.generateSecond(RawMemory.newMethod(node, wrapper.secondName(), wrapper.descriptor));
      }
    }
    return node;
  }

  private String secondName() {
    return method.name + "Shared";
  }

  private void callOriginal(Code code) {
    code.visitMethodInsn(INVOKEVIRTUAL, Names.UNSAFE, method.name, method.desc, false);
  }

  private static void call(Code code, String name, int base, String result) {
    code.loadParameter(base);
    code.runtime(Names.UNSAFE_ACCESS, name, "(" + OBJECT + ")" + result);
  }

  private static void callWithOffset(Code code, String name, int base, String result) {
    code.loadParameter(base);
    code.loadParameter(base + 1);
    code.runtime(Names.UNSAFE_ACCESS, name, BASE_AND_OFFSET + ")" + result);
  }

  private void generateFirst(Code code) {
    code.forceInline();
    Label shared = new Label();
    if (isLoad && isReference) {
      tryReferenceLoad(code, shared);
    } else {
      testBefore(code, shared);
      code.loadParameters(0);
      callOriginal(code);
      finishLocalAccess(code);
      code.returnValue();
      code.place(shared);
    }
    code.loadParameters(0);
    code.runtime(Names.SHARED_UNSAFE, secondName(), descriptor);
    code.returnValue();
  }

  /** The test follows the load, because sharing an object can clear its references. */
  private void tryReferenceLoad(Code code, Label shared) {
    code.loadParameters(0);
    callOriginal(code);
    code.visitInsn(DUP);
    code.loadParameter(BASE);
    code.runtime(Names.UNSAFE_ACCESS, "mayBeStale", "(" + OBJECT + OBJECT + ")Z");
    code.visitJumpInsn(IFNE, shared);
    code.returnValue();
    code.place(shared, code.parameters, Names.OBJECT);
    code.visitInsn(POP);
  }

  private void testBefore(Code code, Label shared) {
    if (isCopy) {
      call(code, "mayBeShared", TARGET_BASE, "Z");
      code.visitJumpInsn(IFNE, shared);
    }
    if (isPlain) {
      call(code, isLoad || isCopy ? "mayBeResident" : "beginStore", BASE, "Z");
    } else {
      callWithOffset(code, isLoad ? "maySynchronize" : "beginOrderedStore", BASE, "Z");
    }
    code.visitJumpInsn(isLoad || isCopy ? IFNE : IFEQ, shared);
  }

  private void finishLocalAccess(Code code) {
    if (isLoad) {
      return;
    }
    if (!isPlain) {
      code.runtime(Names.EPOCHS, "close", "()V");
    } else if (isReference) {
      code.loadParameters(BASE);
      code.runtime(Names.UNSAFE_ACCESS, "endReferenceStore", BASE_AND_OFFSET + OBJECT + ")V");
    } else {
      afterPrimitiveStore(code, "endStore");
    }
  }

  private void afterPrimitiveStore(Code code, String name) {
    int base = isCopy ? TARGET_BASE : BASE;
    code.loadParameter(base);
    code.loadParameter(base + 1);
    if (method.name.endsWith("Memory")) {
      code.loadParameter(isCopy ? COPIED_BYTES : VALUE);
    } else {
      code.visitLdcInsn(1L << Code.shift(code.parameters[VALUE]));
    }
    code.runtime(Names.UNSAFE_ACCESS, name, BASE_AND_OFFSET + "J)V");
  }

  private void generateSecond(Code code) {
    code.visitAnnotation("Ljdk/internal/vm/annotation/DontInline;", true);
    if (isReference) {
      code.loadParameters(0);
      code.runtime(Names.UNSAFE_ACCESS, referenceOperation(), descriptor);
    } else if (isPlain) {
      accessPlainly(code);
    } else {
      accessInOrder(code);
    }
    code.returnValue();
  }

  /** Returns an operation of {@code UnsafeAccess} that orders at least as strongly. */
  private String referenceOperation() {
    String verb = method.name.replaceFirst("(Reference|Object).*", "").replace("weakC", "c");
    boolean isOrderedAccess = verb.length() == 3 && !isPlain;
    return verb + (isOrderedAccess ? "ReferenceVolatile" : "Reference");
  }

  private void accessPlainly(Code code) {
    List<Integer> bases = isCopy ? List.of(BASE, TARGET_BASE) : List.of(BASE);
    code.loadParameter(0);
    for (int base : bases) {
      callWithOffset(code, "base", base, OBJECT);
      callWithOffset(code, "offset", base, "J");
    }
    code.loadParameters(isCopy ? COPIED_BYTES : VALUE);
    callOriginal(code);
    if (!isLoad) {
      afterPrimitiveStore(code, "afterStore");
    }
    for (int base : bases) {
      code.loadParameter(base);
      code.runtime("java/lang/ref/Reference", "reachabilityFence", "(" + OBJECT + ")V");
    }
  }

  private void accessInOrder(Code code) {
    Type result = Type.getReturnType(descriptor);
    Type type = isLoad ? result : code.parameters[VALUE];
    code.loadParameter(BASE);
    code.loadParameter(OFFSET);
    if (code.parameters.length == VALUE + 1) {
      // There is no expected value.
      code.visitInsn(LCONST_0);
    }
    for (int i = VALUE; i < code.parameters.length; i++) {
      code.loadParameter(i);
      code.toBits(type);
    }
    code.visitLdcInsn(Code.shift(type));
    if (method.name.contains("ompareAndSet")) {
      code.runtime(Names.UNSAFE_ACCESS, "compareAndSet", BASE_AND_OFFSET + "JJI)Z");
      return;
    }
    if (isLoad) {
      code.runtime(Names.UNSAFE_ACCESS, "getVolatile", BASE_AND_OFFSET + "I)J");
    } else {
      String update = "L" + Names.UPDATE + ";";
      code.visitFieldInsn(GETSTATIC, Names.UPDATE, updateOf(type).name(), update);
      code.runtime(Names.UNSAFE_ACCESS, "update", BASE_AND_OFFSET + "JJI" + update + ")J");
    }
    if (result.getSort() != Type.VOID) {
      code.fromBits(result);
    }
  }

  private Update updateOf(Type type) {
    String name = method.name;
    if (name.startsWith("put") || name.startsWith("getAndSet")) {
      return Update.SET;
    } else if (name.startsWith("compareAndExchange")) {
      return Update.COMPARE_AND_EXCHANGE;
    } else if (name.startsWith("getAndAdd")) {
      boolean isFloating = type.getSort() == Type.FLOAT || type.getSort() == Type.DOUBLE;
      return isFloating ? Update.ADD_FLOATING : Update.ADD;
    }
    String operator = name.replaceFirst("getAndBitwise(Or|And|Xor).*", "$1");
    return Update.valueOf(operator.toUpperCase(java.util.Locale.ROOT));
  }
}
