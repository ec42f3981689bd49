package scifs.jvm.rewrite;

import static org.objectweb.asm.Opcodes.*;
import static org.objectweb.asm.Opcodes.ACC_PUBLIC;
import static org.objectweb.asm.Opcodes.ACC_STATIC;
import static org.objectweb.asm.Opcodes.ALOAD;
import static org.objectweb.asm.Opcodes.ATHROW;
import static org.objectweb.asm.Opcodes.ICONST_0;
import static org.objectweb.asm.Opcodes.IFNE;
import static org.objectweb.asm.Opcodes.INVOKESPECIAL;
import static org.objectweb.asm.Opcodes.INVOKESTATIC;
import static org.objectweb.asm.Opcodes.NOP;
import static org.objectweb.asm.Opcodes.PUTFIELD;
import static org.objectweb.asm.Opcodes.PUTSTATIC;
import static org.objectweb.asm.Opcodes.RETURN;

import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import org.objectweb.asm.ClassReader;
import org.objectweb.asm.ClassWriter;
import org.objectweb.asm.Label;
import org.objectweb.asm.MethodTooLargeException;
import org.objectweb.asm.Type;
import org.objectweb.asm.tree.AbstractInsnNode;
import org.objectweb.asm.tree.ClassNode;
import org.objectweb.asm.tree.FieldInsnNode;
import org.objectweb.asm.tree.FieldNode;
import org.objectweb.asm.tree.InsnList;
import org.objectweb.asm.tree.MethodInsnNode;
import org.objectweb.asm.tree.MethodNode;

/**
 * Rewrites a class so that its code works with shared objects, and its instances can be shared.
 *
 * <p>This package runs while the JVM links lambdas, so it must not use invokedynamic itself.
 */
public final class ClassRewriter {
  private static final String CLASS_TO_VOID = "(Ljava/lang/Class;)V";

  final Hierarchy hierarchy;
  final Patches patches;
  final ClassInfo info;

  private final ClassNode node = new ClassNode();
  private final Set<String> generatedOnUse = new HashSet<>();
  private final StringBuilder changes = new StringBuilder();
  private final List<MethodNode> generated = new ArrayList<>();
  private int suffixes;

  /** Null if the class keeps its array barriers itself. */
  private final Companion companion;

  private ClassRewriter(byte[] bytes, boolean isHidden, Hierarchy hierarchy, Patches patches) {
    this.hierarchy = hierarchy;
    this.patches = patches;
    ClassReader reader = new ClassReader(bytes);
    info = hierarchy.define(reader, isHidden);
    if (reader.readUnsignedShort(6) < V1_7) {
      ClassReader upgraded = new ClassReader(Upgrade.addFrames(reader, hierarchy));
      upgraded.accept(Casts.insertInto(node, info.name, hierarchy), ClassReader.EXPAND_FRAMES);
    } else {
      reader.accept(node, ClassReader.EXPAND_FRAMES);
    }
    boolean needsCompanion = info.hasSharedStatics && !isHidden && info.hasOrInheritsInitializer();
    companion =
        needsCompanion && hierarchy.definesCompanions() ? new Companion(info.name, bytes) : null;
  }

  public static byte[] rewrite(
      byte[] bytes, boolean isHidden, Hierarchy hierarchy, Patches patches) {
    ClassRewriter rewriter = new ClassRewriter(bytes, isHidden, hierarchy, patches);
    return rewriter.isRewritten() ? bytes : rewriter.rewrite();
  }

  /** The JDK reads a class of the image as a resource, and defines it in a loader of its own. */
  private boolean isRewritten() {
    for (FieldNode field : node.fields) {
      if (field.name.equals(Names.LAYOUT)) {
        return true;
      }
    }
    return false;
  }

  private byte[] rewrite() {
    // Interfaces can have static methods from this version on.
    node.version = (node.version & 0xffff) < V1_8 ? V1_8 : node.version;
    if (replacesSuperclass()) {
      node.superName = Names.SHARED_OBJECT;
    }
    for (MethodNode method : node.methods) {
      rewrite(method);
    }
    addFields();
    if (info.hasSharedStatics) {
      shareStatics();
    } else if (info.isJdk && !info.isGlue && !node.name.startsWith("scifs/")) {
      registerParts();
    }
    if (changes.length() > 0) {
      addConstant(Names.CHANGES, "Ljava/lang/String;", " " + changes);
    }
    patches.addBridges(node);
    if (node.name.equals("java/lang/Class")) {
      generated.add(classHashCode());
    } else if (node.name.equals(Names.WEAK_REFERENCE)) {
      generated.add(weakReferenceGet());
    }
    node.methods.addAll(generated);
    return companion == null ? write() : companion.appendTo(write(), node.version);
  }

  private byte[] write() {
    Outliner outliner = new Outliner(info, node.methods);
    if (!info.isJdk) {
      for (MethodNode method : List.copyOf(node.methods)) {
        outliner.simplify(method);
      }
    }
    while (true) {
      ClassWriter writer = new ClassWriter(ClassWriter.COMPUTE_MAXS);
      node.accept(writer);
      try {
        return writer.toByteArray();
      } catch (MethodTooLargeException e) {
        if (!outliner.shrink(e.getMethodName(), e.getDescriptor())) {
          throw e;
        }
      }
    }
  }

  /** Returns null if the field cannot be found. */
  FieldInfo resolve(FieldInsnNode access) {
    ClassInfo named = access.owner.equals(info.name) ? info : hierarchy.find(access.owner);
    return hierarchy.findField(named, access.name, access.desc);
  }

  /** Returns whether accessing a field from this class can run a static initializer. */
  boolean mayInitialize(FieldInfo field) {
    ClassInfo declaring = field.owner;
    return field.isStatic()
        && declaring != info
        && !declaring.isInitializedSilently()
        && !hierarchy.isSubclass(info.name, declaring.name)
        && !hierarchy.isInitialized(declaring.name);
  }

  boolean replacesSuperclass() {
    return info.isSharedObject && info.superclass == null;
  }

  private void rewrite(MethodNode method) {
    boolean isNative = (method.access & ACC_NATIVE) != 0;
    if (isNative && !info.isJdk) {
      changes.append(method.name).append(method.desc).append('=').append(method.access).append(' ');
      generated.add(NativeWrappers.wrapInApplication(info, method));
      // Each JVM has its own static fields if it has its own copy of the library.
      if (!info.hasSharedStatics) {
        NativeWrappers.reportNumbers(method);
      }
      Forwarding.followLibrary(node.name, method);
    } else if (isNative && Policy.isWrapped(node.name, method.access)) {
      generated.add(NativeWrappers.wrapInJdk(info, method));
    } else if (method.instructions.size() > 0) {
      int access = method.access;
      new MethodRewriter(this, method).rewrite();
      if (method.access != access && !info.isJdk) {
        changes.append(method.name).append(method.desc).append('=').append(access).append(' ');
      }
    }
    if (node.name.equals(Names.STRING) && method.name.equals("<init>")) {
      method.instructions.insert(setStringState(Names.STRING_CONSTRUCTED));
    } else if (node.name.equals(Names.STRING) && isNative) {
      // The wrapper of intern ends with its only return instruction.
      AbstractInsnNode end = method.instructions.getLast();
      method.instructions.insertBefore(end, setStringState(Names.STRING_UNKNOWN));
    }
    patches.apply(node.name, method);
    if (overridesRunOfThread(method)) {
      patches.interceptOverride(Names.THREAD, node.name, method);
    }
    boolean isCalledOnInstance = (method.access & ACC_STATIC) == 0 && !method.name.equals("<init>");
    boolean isForwarded = info.isForwarded() || Policy.isForwarded(node.name, method.name);
    if (isForwarded && isCalledOnInstance && method.instructions.size() > 0) {
      Forwarding.followLink(node.name, method);
    }
    if (Combinators.includes(node.name, method)) {
      Combinators.record(node.name, method);
    }
    if (info.guarded.contains(method.name + method.desc)) {
      generated.add(Guards.guard(info, method, isNative));
      if (!isNative) {
        generated.add(Guards.duplicate(method));
      }
    }
  }

  private boolean overridesRunOfThread(MethodNode method) {
    return method.name.equals("run")
        && (method.access & ACC_STATIC) == 0
        && info.superclass != null
        && hierarchy.isSubclass(info.superclass.name, Names.THREAD);
  }

  /** Returns code for a method of {@code String}. It works before {@code Unsafe} does. */
  private static InsnList setStringState(byte state) {
    Code code = new Code();
    code.visitVarInsn(ALOAD, 0);
    code.visitInsn(ICONST_0 + state);
    code.visitFieldInsn(PUTFIELD, Names.STRING, Names.STRING_STATE, "B");
    return code.instructions;
  }

  /** Returns a call of the array barrier with this descriptor, which is generated on first use. */
  MethodInsnNode arrayBarrier(String operation, String descriptor) {
    return arrayBarrier(operation, descriptor, "");
  }

  /** Each suffix gets its own copy of the barrier, and so its own branch profile. */
  MethodInsnNode arrayBarrier(String operation, String descriptor, String suffix) {
    String name = Names.PREFIX + operation + suffix;
    if (generatedOnUse.add(name + descriptor)) {
      Code barrier = ArrayBarriers.generate(this, operation, descriptor);
      barrier.name = name;
      if (companion != null) {
        companion.add(barrier);
      } else {
        generated.add(barrier);
      }
    }
    if (companion != null) {
      return new MethodInsnNode(INVOKESTATIC, companion.name(), name, descriptor, false);
    }
    return new MethodInsnNode(INVOKESTATIC, node.name, name, descriptor, info.isInterface);
  }

  /** Returns a call that takes an instance after the arguments of a static native method. */
  MethodInsnNode callForInstance(MethodInsnNode target) {
    String name = Names.PREFIX + "forInstance$" + target.name;
    String descriptor = target.desc.replace(")", "L" + node.name + ";)");
    if (generatedOnUse.add(name + descriptor)) {
      generated.add(Forwarding.callForInstance(target, name, descriptor));
    }
    return new MethodInsnNode(INVOKESTATIC, node.name, name, descriptor, false);
  }

  /** Returns a suffix for barriers that no other has used. */
  String newSuffix() {
    suffixes++;
    return "$" + suffixes;
  }

  private void addFields() {
    for (FieldInfo field : info.fields) {
      if (field.isInjected()) {
        int access = ACC_PUBLIC | ACC_TRANSIENT | ACC_SYNTHETIC;
        node.fields.add(new FieldNode(access, field.name, field.type.getDescriptor(), null, null));
      }
      if (field.isForwarded()) {
        generated.add(Forwarding.accessor(field, false));
        if (!field.isFinal()) {
          generated.add(Forwarding.accessor(field, true));
        }
      }
      if (!field.isReadLocally()) {
        generated.add(FieldBarriers.getter(field));
      }
      if (field.mode == FieldInfo.Mode.SHARED && !(field.isStatic() && field.isFinal())) {
        generated.add(FieldBarriers.setter(field));
      }
    }
    if (info.isSharedObject) {
      addConstant(Names.LAYOUT, "Ljava/lang/String;", info.layout(false));
    }
    if (info.isForwarded()) {
      addConstant(Names.BOUND, "Ljava/lang/String;", "");
    }
    switch (node.name) {
      case "java/lang/Class" -> addInstanceField(Names.CLASS_SHAPE, "Ljava/lang/Object;");
      case Names.STRING -> addInstanceField(Names.STRING_STATE, "B");
      case "java/lang/Thread" -> addInstanceField(Names.THREAD_CONTEXT, "Ljava/lang/Object;");
      case "java/io/FileDescriptor" -> addInstanceField(Names.FILE, "Ljava/lang/Object;");
      case Names.IMAGE_SURFACE -> addInstanceField(Names.SURFACE_ARRAYS, "Ljava/lang/Object;");
      case "java/lang/invoke/MethodHandle", "java/lang/invoke/VarHandle" ->
          addInstanceField(Names.RECIPE, "Ljava/lang/Object;");
      case Names.WEAK_REFERENCE, "java/lang/ref/SoftReference", "java/lang/ref/PhantomReference" ->
          addInstanceField(Names.ANCHOR, "Ljava/lang/Object;");
      case Names.STACK_OVERFLOW -> {
        int access = ACC_PUBLIC | ACC_STATIC | ACC_VOLATILE | ACC_SYNTHETIC;
        node.fields.add(new FieldNode(access, Names.OVERFLOW_NOTE, "Z", null, null));
      }
      default -> {}
    }
  }

  private void addInstanceField(String name, String descriptor) {
    int access = ACC_PRIVATE | ACC_TRANSIENT | ACC_SYNTHETIC;
    node.fields.add(new FieldNode(access, name, descriptor, null, null));
  }

  private void addConstant(String name, String descriptor, Object value) {
    int access =
        (info.isInterface ? ACC_PUBLIC : ACC_PRIVATE) | ACC_STATIC | ACC_FINAL | ACC_SYNTHETIC;
    node.fields.add(new FieldNode(access, name, descriptor, null, value));
  }

  /** Makes the hash code of a class the same in all JVMs. */
  private Code classHashCode() {
    Code code = new Code(node.name, ACC_PUBLIC, "hashCode", "()I");
    code.loadParameter(0);
    code.runtime(Names.HASHES, "hashOf", "(Ljava/lang/Class;)I");
    code.returnValue();
    return code;
  }

  /** Returns null if the class has no static initializer. */
  private MethodNode findInitializer() {
    for (MethodNode method : node.methods) {
      if (method.name.equals("<clinit>")) {
        return method;
      }
    }
    return null;
  }

  /** Makes one of the JDK's initializers end by naming the objects that it leaves behind. */
  private void registerParts() {
    MethodNode initializer = findInitializer();
    // Native methods describe one process, for example its environment variables.
    if (initializer == null || info.hasNativeMethods()) {
      return;
    }
    for (AbstractInsnNode instruction : initializer.instructions.toArray()) {
      if (instruction.getOpcode() == RETURN) {
        Code end = new Code();
        for (FieldInfo field : info.fields) {
          if (mayHaveParts(field)) {
            end.visitFieldInsn(GETSTATIC, node.name, field.name, field.type.getDescriptor());
            end.visitLdcInsn(node.name + "." + field.name);
            end.runtime(
                Names.CONSTANTS, "registerParts", "(Ljava/lang/Object;Ljava/lang/String;)V");
          }
        }
        initializer.instructions.insertBefore(instruction, end.instructions);
      }
    }
  }

  /** The value of a field with a filter belongs to the job instead. */
  private boolean mayHaveParts(FieldInfo field) {
    return field.isStatic()
        && field.isReference()
        && !field.isVolatile()
        && !field.type.getInternalName().equals(Names.STRING)
        && patches.findStaticFilter(node.name, field.name) == null;
  }

  /** The inherited method cannot have a hook, because even the interpreter ignores its bytecode. */
  private Code weakReferenceGet() {
    Code code = new Code(node.name, ACC_PUBLIC, "get", "()Ljava/lang/Object;");
    code.signature = "()TT;";
    code.loadParameter(0);
    code.visitMethodInsn(INVOKESPECIAL, node.superName, code.name, code.desc, false);
    code.loadParameter(0);
    code.runtime(
        Names.REFERENCE_METHODS,
        "afterGet",
        "(Ljava/lang/Object;Ljava/lang/Object;)Ljava/lang/Object;");
    code.returnValue();
    return code;
  }

  /** Makes the first JVM that initializes the class run its initializer, and the others wait. */
  private void shareStatics() {
    MethodNode initializer = findInitializer();
    if (initializer == null && !info.hasStaticFields()) {
      return;
    }
    boolean mayNeedLibrary = initializer != null && info.hasNativeMethods();
    if (initializer == null) {
      initializer = new MethodNode(ACC_STATIC, "<clinit>", "()V", null, null);
      initializer.visitInsn(RETURN);
      node.methods.add(initializer);
      changes.append("<clinit>()V ");
    }
    addConstant(Names.STATICS_MIRROR, FieldBarriers.MIRROR, null);
    addConstant(Names.STATIC_LAYOUT, "Ljava/lang/String;", info.layout(true));
    Type self = Type.getObjectType(node.name);
    for (AbstractInsnNode instruction : initializer.instructions.toArray()) {
      if (instruction.getOpcode() == RETURN) {
        Code end = new Code();
        end.visitLdcInsn(self);
        end.runtime(Names.STATICS, "complete", CLASS_TO_VOID);
        initializer.instructions.insertBefore(instruction, end.instructions);
      }
    }
    Label body = new Label();
    Label handler = new Label();
    initializer.instructions.insert(initializerPrologue(self, body).instructions);
    if (mayNeedLibrary) {
      Forwarding.initializeOnFirstRank(node.name, initializer);
    }
    Code epilogue = new Code();
    epilogue.placeHandler(handler);
    epilogue.visitLdcInsn(self);
    epilogue.runtime(Names.STATICS, "fail", CLASS_TO_VOID);
    epilogue.visitInsn(ATHROW);
    initializer.instructions.add(epilogue.instructions);
    initializer.visitTryCatchBlock(body, handler, handler, null);
  }

  private Code initializerPrologue(Type self, Label body) {
    Code code = new Code();
    FieldBarriers.pushStatics(code, node.name);
    code.visitFieldInsn(PUTSTATIC, node.name, Names.STATICS_MIRROR, FieldBarriers.MIRROR);
    code.visitLdcInsn(self);
    code.runtime(Names.STATICS, "claim", "(Ljava/lang/Class;)Z");
    code.visitJumpInsn(IFNE, body);
    code.visitInsn(RETURN);
    code.place(body);
    code.visitInsn(NOP);
    return code;
  }
}
