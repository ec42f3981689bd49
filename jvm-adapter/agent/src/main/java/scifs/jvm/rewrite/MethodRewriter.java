package scifs.jvm.rewrite;

import static org.objectweb.asm.Opcodes.*;
import static org.objectweb.asm.Opcodes.AALOAD;
import static org.objectweb.asm.Opcodes.AASTORE;
import static org.objectweb.asm.Opcodes.ACC_STATIC;
import static org.objectweb.asm.Opcodes.ALOAD;
import static org.objectweb.asm.Opcodes.ARRAYLENGTH;
import static org.objectweb.asm.Opcodes.DUP;
import static org.objectweb.asm.Opcodes.GETFIELD;
import static org.objectweb.asm.Opcodes.GETSTATIC;
import static org.objectweb.asm.Opcodes.IALOAD;
import static org.objectweb.asm.Opcodes.IASTORE;
import static org.objectweb.asm.Opcodes.ICONST_0;
import static org.objectweb.asm.Opcodes.ICONST_1;
import static org.objectweb.asm.Opcodes.INVOKESTATIC;
import static org.objectweb.asm.Opcodes.INVOKEVIRTUAL;
import static org.objectweb.asm.Opcodes.PUTFIELD;
import static org.objectweb.asm.Opcodes.PUTSTATIC;
import static org.objectweb.asm.Opcodes.SIPUSH;

import java.util.BitSet;
import java.util.Set;
import org.objectweb.asm.Handle;
import org.objectweb.asm.Type;
import org.objectweb.asm.commons.AnalyzerAdapter;
import org.objectweb.asm.tree.AbstractInsnNode;
import org.objectweb.asm.tree.FieldInsnNode;
import org.objectweb.asm.tree.IntInsnNode;
import org.objectweb.asm.tree.MethodInsnNode;
import org.objectweb.asm.tree.MethodNode;
import org.objectweb.asm.tree.MultiANewArrayInsnNode;
import org.objectweb.asm.tree.TypeInsnNode;
import org.objectweb.asm.tree.VarInsnNode;

/** Replaces the instructions of a method that access fields or arrays, or call special methods. */
final class MethodRewriter {
  private static final String LINK_DESCRIPTOR =
      "(Ljava/lang/invoke/MethodHandles$Lookup;Ljava/lang/String;Ljava/lang/invoke/MethodType;"
          + "Ljava/lang/invoke/MethodHandle;)Ljava/lang/invoke/CallSite;";

  private final ClassRewriter context;
  private final ClassInfo owner;
  private final MethodNode method;

  /** Tracks the types on the operand stack before the current instruction. */
  private final AnalyzerAdapter types;

  /**
   * The stack positions of arrays that an initializer such as {@code {1, 2}} is filling. They need
   * no barriers, which would make large tables exceed the size limit of a method.
   */
  private final BitSet initialized = new BitSet();

  private boolean isNewArrayOnTop;
  private Set<AbstractInsnNode> onNewObject;

  MethodRewriter(ClassRewriter context, MethodNode method) {
    this.context = context;
    this.owner = context.info;
    this.method = method;
    types = new AnalyzerAdapter(owner.name, method.access, method.name, method.desc, null);
  }

  void rewrite() {
    if (!owner.isGlue && !owner.isLockFree) {
      new LoopRewriter(context, method).rewrite();
    }
    boolean hasRoom =
        method.instructions.size() <= FastPaths.INSTRUCTIONS_MAX
            && !owner.isGlue
            && !owner.isLockFree;
    onNewObject = NewObject.accessesIn(owner.name, method);
    for (AbstractInsnNode instruction : method.instructions.toArray()) {
      Code code =
          instruction.getOpcode() < 0 || types.stack == null ? null : replacement(instruction);
      if (code != null && hasRoom && hasFastPath(instruction)) {
        code = FastPaths.around(instruction, code, types);
      }
      instruction.accept(types);
      if (code != null) {
        method.instructions.insertBefore(instruction, code.instructions);
        method.instructions.remove(instruction);
      }
    }
    // The assignment of a final field uses a temporary variable.
    method.maxLocals += 2;
    new MonitorRewriter(owner, method).rewrite(context.patches.forwards(owner.name, method));
    new OverflowHandlers(method).rewrite();
  }

  private boolean hasFastPath(AbstractInsnNode instruction) {
    int opcode = instruction.getOpcode();
    if (opcode != GETFIELD && opcode != GETSTATIC) {
      return opcode >= IALOAD && opcode <= SALOAD || opcode == ARRAYLENGTH;
    }
    FieldInfo field = context.resolve((FieldInsnNode) instruction);
    return field != null && field.mode == FieldInfo.Mode.SHARED && !field.isVolatile();
  }

  /** Returns the type of an operand, counted in slots from the top of the stack. */
  private Object operand(int depth) {
    return types.stack.get(types.stack.size() - 1 - depth);
  }

  /** Returns null to keep the instruction. */
  private Code replacement(AbstractInsnNode instruction) {
    int opcode = instruction.getOpcode();
    int height = types.stack.size();
    initialized.clear(height, Math.max(height, initialized.length()));
    if (opcode == DUP && isNewArrayOnTop && isSmallConstant(instruction.getNext())) {
      initialized.set(height);
    }
    isNewArrayOnTop = false;
    if (opcode >= IALOAD && opcode <= SALOAD) {
      return arrayAccess(opcode, 1);
    } else if (opcode >= IASTORE && opcode <= SASTORE) {
      int depth = opcode == LASTORE || opcode == DASTORE ? 3 : 2;
      isNewArrayOnTop = initialized.get(height - 1 - depth);
      return isNewArrayOnTop ? null : arrayAccess(opcode, depth);
    } else if (opcode == ARRAYLENGTH) {
      return arrayAccess(opcode, 0);
    } else if (opcode == NEWARRAY || opcode == ANEWARRAY) {
      AbstractInsnNode next = instruction.getNext();
      isNewArrayOnTop = isSmallConstant(instruction.getPrevious()) && next.getOpcode() == DUP;
      return isNewArrayOnTop ? null : newArray(instruction);
    } else if (instruction instanceof MultiANewArrayInsnNode array) {
      return owner.isJdk ? null : newArrays(array);
    } else if (instruction instanceof FieldInsnNode field) {
      return onNewObject.contains(field) ? null : fieldAccess(field);
    }
    if (opcode == INSTANCEOF && Policy.givesBuffersToKernel(owner.name)) {
      return testForDirectBuffer((TypeInsnNode) instruction);
    }
    return instruction instanceof MethodInsnNode call ? call(call) : null;
  }

  /** Makes a channel copy a direct buffer in the shared heap, as it does with a heap buffer. */
  private static Code testForDirectBuffer(TypeInsnNode test) {
    if (!test.desc.equals("sun/nio/ch/DirectBuffer")) {
      return null;
    }
    Code code = new Code();
    code.runtime(Names.GATEWAY + "Buffers", "isUsableByKernel", "(Ljava/lang/Object;)Z");
    return code;
  }

  private static boolean isSmallConstant(AbstractInsnNode instruction) {
    int opcode = instruction == null ? -1 : instruction.getOpcode();
    return opcode >= ICONST_0 && opcode <= ICONST_5 || opcode == BIPUSH || opcode == SIPUSH;
  }

  private static String erase(String array) {
    return array.length() > 2 ? "[Ljava/lang/Object;" : array;
  }

  private Code arrayAccess(int opcode, int depth) {
    if (!(operand(depth) instanceof String actual)) {
      return null;
    }
    // Only an array of primitive values can be paged.
    if (opcode == ARRAYLENGTH && actual.length() > 2) {
      return null;
    }
    String array = opcode == AALOAD ? actual : erase(actual);
    String element = array.substring(1);
    Code code = new Code();
    if (owner.isLockFree && opcode == AALOAD) {
      code.runtime(Names.REFERENCES, "getVolatile", "([Ljava/lang/Object;I)Ljava/lang/Object;");
      code.cast(Type.getType(element));
      return code;
    } else if (owner.isLockFree && opcode == AASTORE) {
      code.runtime(Names.REFERENCES, "putVolatile", "([Ljava/lang/Object;ILjava/lang/Object;)V");
      return code;
    }
    String rest = depth == 0 ? ")I" : depth == 1 ? "I)" + element : "I" + element + ")V";
    code.instructions.add(
        context.arrayBarrier(depth == 0 ? "length" : "element", "(" + array + rest));
    return code;
  }

  /**
   * Lets the runtime page the application's large arrays of primitive values, and notice that one
   * of the JDK's collections is growing large.
   */
  private Code newArray(AbstractInsnNode instruction) {
    boolean isPrimitive = instruction.getOpcode() == NEWARRAY;
    boolean isCollection =
        owner.name.startsWith("java/util/")
            && (method.access & ACC_STATIC) == 0
            && !method.name.equals("<init>");
    if (owner.isGlue || (owner.isJdk ? isPrimitive || !isCollection : !isPrimitive)) {
      return null;
    }
    String element =
        isPrimitive
            ? String.valueOf(
                ArrayBarriers.NEWARRAY_TYPES.charAt(((IntInsnNode) instruction).operand))
            : Type.getObjectType(((TypeInsnNode) instruction).desc).getDescriptor();
    Code code = new Code();
    if (owner.isJdk) {
      code.visitVarInsn(ALOAD, 0);
    }
    String parameters = owner.isJdk ? "(ILjava/lang/Object;)" : "(I)";
    code.instructions.add(context.arrayBarrier("new", parameters + "[" + element));
    return code;
  }

  private Code newArrays(MultiANewArrayInsnNode array) {
    if (array.dims > 3) {
      return null;
    }
    Code code = new Code();
    code.visitLdcInsn(Type.getType(array.desc));
    String descriptor = "(" + "I".repeat(array.dims) + "Ljava/lang/Class;)Ljava/lang/Object;";
    code.runtime(Names.NEW_ARRAYS, "newArray", descriptor);
    code.cast(Type.getType(array.desc));
    return code;
  }

  private Code fieldAccess(FieldInsnNode access) {
    int opcode = access.getOpcode();
    boolean isStatic = opcode == GETSTATIC || opcode == PUTSTATIC;
    boolean isOwn = access.owner.equals(owner.name);
    if (!isOwn && (isStatic || owner.isGlue) && context.hierarchy.isJdk(access.owner)) {
      return null;
    }
    FieldInfo field = context.resolve(access);
    if (field == null && !owner.isJdk && !context.hierarchy.isJdk(access.owner)) {
      return linkLater(access, isStatic);
    }
    if (field == null || field.isStatic() != isStatic) {
      return null;
    }
    boolean isGet = opcode == GETFIELD || opcode == GETSTATIC;
    Code code = new Code();
    if (field.isForwarded()) {
      // An instance method has followed the link already, and a constructor has a new object.
      boolean isInside = field.owner == owner && (method.access & ACC_STATIC) == 0;
      // A method such as equals also reads another instance, which may belong to another JVM.
      boolean mayReadOther = isGet && !loadsThis(access.getPrevious());
      if (isInside && !mayReadOther || owner.isGlue || !isGet && field.isFinal()) {
        return !isGet && field.isVolatile() ? afterPolling(access) : null;
      }
    } else if (isGet && field.isReadLocally()) {
      return null;
    } else if (field.mode == FieldInfo.Mode.LOCAL && field.isVolatile()) {
      return afterPolling(access);
    } else if (field.mode == FieldInfo.Mode.LOCAL) {
      boolean isConstant = opcode == PUTSTATIC && field.isFinal() && field.isReference();
      return isConstant && owner.isJdk && !owner.isGlue ? registerConstant(access, field) : null;
    } else if (field.mode == FieldInfo.Mode.COPIED || opcode == PUTSTATIC && field.isFinal()) {
      return null;
    } else if (opcode == PUTFIELD && UNINITIALIZED_THIS.equals(operand(field.type.getSize()))) {
      return null;
    } else if (opcode == PUTFIELD && field.isFinal()) {
      code.store(field.type, method.maxLocals);
      code.visitInsn(DUP);
      code.load(field.type, method.maxLocals);
      access.accept(code);
      code.load(field.type, method.maxLocals);
    }
    boolean isInterface = field.owner.isInterface;
    code.visitMethodInsn(
        isStatic ? INVOKESTATIC : INVOKEVIRTUAL,
        isInterface ? field.owner.name : access.owner,
        field.accessorName(),
        isGet ? field.getterDescriptor() : field.setterDescriptor(),
        isInterface);
    return code;
  }

  /** A store to a volatile field is a release even if no other JVM can have the field. */
  private static Code afterPolling(FieldInsnNode access) {
    Code code = new Code();
    code.runtime(Names.EPOCHS, "poll", "()V");
    access.accept(code);
    return code;
  }

  private static boolean loadsThis(AbstractInsnNode instruction) {
    return instruction instanceof VarInsnNode load && load.getOpcode() == ALOAD && load.var == 0;
  }

  /** Leaves it to the JVM to find a field, whose class may not exist yet. */
  private static Code linkLater(FieldInsnNode access, boolean isStatic) {
    int kind =
        switch (access.getOpcode()) {
          case GETFIELD -> H_GETFIELD;
          case GETSTATIC -> H_GETSTATIC;
          case PUTFIELD -> H_PUTFIELD;
          default -> H_PUTSTATIC;
        };
    boolean isGet = kind == H_GETFIELD || kind == H_GETSTATIC;
    String descriptor = isGet ? "()" + access.desc : "(" + access.desc + ")V";
    Code code = new Code();
    code.visitInvokeDynamicInsn(
        "access",
        isStatic ? descriptor : Code.withReceiver(access.owner, descriptor),
        new Handle(H_INVOKESTATIC, Names.LATE_FIELDS, "link", LINK_DESCRIPTOR, false),
        new Handle(kind, access.owner, access.name, access.desc, false));
    return code;
  }

  /**
   * Names the value of one of the JDK's static final fields, so that other JVMs can find theirs.
   */
  private Code registerConstant(FieldInsnNode access, FieldInfo field) {
    Code code = new Code();
    Patch filter = context.patches.findStaticFilter(owner.name, field.name);
    if (filter != null) {
      code.visitLdcInsn(owner.name + "." + field.name);
      code.visitMethodInsn(
          INVOKESTATIC, filter.hookOwner, filter.hookName, filter.hookDescriptor, false);
      code.cast(field.type);
    } else {
      code.visitInsn(DUP);
      code.visitLdcInsn(owner.name + "." + field.name);
      code.runtime(Names.CONSTANTS, "register", "(Ljava/lang/Object;Ljava/lang/String;)V");
    }
    access.accept(code);
    return code;
  }

  private Code call(MethodInsnNode call) {
    Code code = new Code();
    boolean isStatic = call.getOpcode() == INVOKESTATIC;
    if (call.name.equals("<init>")) {
      boolean isSuper = call.owner.equals(Names.OBJECT) && UNINITIALIZED_THIS.equals(operand(0));
      if (!isSuper || !context.replacesSuperclass()) {
        return null;
      }
      code.visitMethodInsn(INVOKESPECIAL, Names.SHARED_OBJECT, call.name, call.desc, false);
    } else if (call.name.equals("clone") && call.desc.equals("()Ljava/lang/Object;") && !isStatic) {
      if (!(operand(0) instanceof String receiver && receiver.startsWith("["))) {
        return null;
      }
      code.instructions.add(
          context.arrayBarrier("clone", "(" + erase(receiver) + ")Ljava/lang/Object;"));
    } else if (isStatic && mayPassOwnPointer(call)) {
      code.visitVarInsn(ALOAD, 0);
      code.instructions.add(context.callForInstance(call));
    } else if (call.owner.startsWith("java/nio/")
        && call.name.equals("checkIndex")
        && call.desc.equals("(I)I")) {
      // On JDK 17, an intrinsic reads the buffer's local limit. This overload is equivalent.
      code.visitInsn(ICONST_1);
      code.visitMethodInsn(INVOKEVIRTUAL, call.owner, call.name, "(II)I", false);
    } else if (call.owner.equals(Names.UNSAFE) && Policy.usesUnsafeDirectly(owner.name)) {
      return null;
    } else if (call.owner.equals(Names.UNSAFE) && call.desc.startsWith("(Ljava/lang/Object;J")) {
      String descriptor = Code.withReceiver(call.owner, call.desc);
      boolean isPlain = call.name.equals("getReference") || call.name.equals("putReference");
      String order = call.name.startsWith("get") ? "Acquire" : "Release";
      String name = owner.isLockFree && isPlain ? call.name + order : call.name;
      code.visitMethodInsn(INVOKESTATIC, Names.SHARED_UNSAFE, name, descriptor, false);
    } else {
      Patch redirect =
          context.patches.findRedirect(
              owner, context.hierarchy, call.owner, call.name, call.desc, isStatic);
      if (redirect != null) {
        code.visitMethodInsn(
            INVOKESTATIC, redirect.hookOwner, redirect.hookName, redirect.hookDescriptor, false);
        return code;
      }
      ClassInfo guarding = findGuard(call);
      if (guarding == null) {
        return null;
      }
      String descriptor = isStatic ? call.desc : Code.withReceiver(guarding.name, call.desc);
      code.visitMethodInsn(INVOKESTATIC, call.owner, Guards.PREFIX + call.name, descriptor, false);
    }
    return code;
  }

  private boolean mayPassOwnPointer(MethodInsnNode call) {
    return call.owner.equals(owner.name)
        && owner.isPointerFunction(call.name, call.desc)
        && (method.access & ACC_STATIC) == 0
        && !method.name.equals("<init>")
        && types.locals.indexOf(owner.name) == 0;
  }

  /** Returns the class that has a guard for the called method, or null. */
  private ClassInfo findGuard(MethodInsnNode call) {
    boolean isOwn = call.owner.equals(owner.name);
    // A guard dispatches virtually, so it cannot replace a call of a superclass's method.
    if (call.itf || !isOwn && call.getOpcode() == INVOKESPECIAL) {
      return null;
    }
    if (!isOwn && !context.hierarchy.mayBeGuarded(call.owner, call.name, call.desc)) {
      return null;
    }
    ClassInfo info = isOwn ? owner : context.hierarchy.find(call.owner);
    return info != null && info.guarded.contains(call.name + call.desc) ? info : null;
  }
}
