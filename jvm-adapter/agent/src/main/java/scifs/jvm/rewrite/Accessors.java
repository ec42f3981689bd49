package scifs.jvm.rewrite;

import static org.objectweb.asm.Opcodes.*;

import org.objectweb.asm.Label;
import org.objectweb.asm.Type;

/**
 * Generates the barriers: small methods that access a field or an element either in the JVM's heap
 * or in the shared one. A call is no longer than the instruction that it replaces, and the JIT
 * inlines it. Each class gets its own barriers, so that each has its own branch profile.
 */
final class Accessors {
  /** The descriptors of the operands of newarray, which start at 4. */
  static final String NEWARRAY_TYPES = "....ZCFDBSIJ";

  /** Arrays of up to this many elements are always created in the JVM's heap. */
  private static final int SMALL_LENGTH_MAX = 4096;

  private static final String LOAD_DESCRIPTOR = "(Ljava/lang/Object;J)Ljava/lang/Object;";
  private static final String LOAD_ELEMENT_DESCRIPTOR = "([Ljava/lang/Object;IJ)Ljava/lang/Object;";

  private Accessors() {}

  static Code field(FieldInfo field, boolean isSetter, Hierarchy hierarchy) {
    ClassInfo owner = field.owner;
    String descriptor = isSetter ? field.setterDescriptor() : field.getterDescriptor();
    int access = ACC_PUBLIC | (field.isStatic() ? ACC_STATIC : ACC_FINAL);
    Code code = new Code(owner.name, access, field.accessorName(), descriptor);
    Label local = new Label();
    // A final reference is cached in the local field once it has been loaded.
    if (field.isFinal() && !isSetter) {
      returnIfCached(code, field);
    }
    if (!field.isStatic()) {
      code.loadParameter(0);
      code.visitFieldInsn(GETFIELD, owner.name, Names.ADDRESS, "J");
      code.visitInsn(LCONST_0);
      code.visitInsn(LCMP);
      code.visitJumpInsn(IFLE, local);
    }
    Slots slots = new Slots(code, hierarchy);
    if (isSetter) {
      setShared(code, slots, field);
    } else {
      getShared(code, slots, field);
    }
    if (!field.isStatic() && !field.isReference()) {
      slots.keepHolderAlive();
    }
    code.returnValue();
    if (!field.isStatic()) {
      code.place(local);
      // Only a constructor may assign a final field, so it does that before it calls the setter.
      if (!(isSetter && field.isFinal())) {
        accessLocal(code, field, isSetter ? PUTFIELD : GETFIELD);
      }
      code.returnValue();
    }
    return code;
  }

  private static void beginAccess(Code code, Slots slots, FieldInfo field) {
    slots.begin(field.type, field.isStatic() ? Type.getObjectType(field.owner.name) : null);
    pushAddress(code, field);
  }

  private static void setShared(Code code, Slots slots, FieldInfo field) {
    beginAccess(code, slots, field);
    code.loadParameter(code.parameters.length - 1);
    slots.put(field.type, field.isVolatile());
    if (field.isReadLocally() && !field.isStatic()) {
      code.loadParameter(0);
      code.runtime(Names.FINAL_FIELDS, "onChange", "(Ljava/lang/Object;)V");
    }
  }

  private static void getShared(Code code, Slots slots, FieldInfo field) {
    if (field.isFinal()) {
      beginAccess(code, slots, field);
      code.runtime(Names.FINAL_FIELDS, "load", LOAD_DESCRIPTOR);
      code.cast(field.type);
    } else if (field.isReference() && !field.isVolatile() && !field.isStatic()) {
      // The local field caches any other reference too, but each access must validate it.
      Label stale = new Label();
      accessLocal(code, field, GETFIELD);
      code.visitInsn(DUP);
      code.store(field.type, code.firstFreeSlot());
      pushAddress(code, field);
      returnIfCurrent(code, field.type, code.firstFreeSlot(), stale);
      code.place(stale);
      beginAccess(code, slots, field);
      code.runtime(Names.REFERENCES, "reload", LOAD_DESCRIPTOR);
      code.cast(field.type);
    } else if (field.isVolatile() && isPrimitiveArray(field.type) && !field.owner.isJdk) {
      beginAccess(code, slots, field);
      code.runtime(Names.ELEMENTS, "getVolatileArray", LOAD_DESCRIPTOR);
      code.cast(field.type);
    } else {
      beginAccess(code, slots, field);
      slots.get(field.type, field.isVolatile());
    }
  }

  private static boolean isPrimitiveArray(Type type) {
    return type.getSort() == Type.ARRAY && type.getDescriptor().length() == 2;
  }

  private static void pushAddress(Code code, FieldInfo field) {
    String owner = field.owner.name;
    if (field.isStatic()) {
      code.visitFieldInsn(GETSTATIC, owner, Names.STATICS_ADDRESS, "J");
      code.visitLdcInsn(Type.getObjectType(owner));
      code.runtime(Names.STATICS, "address", "(JLjava/lang/Class;)J");
    } else {
      code.loadParameter(0);
      code.visitFieldInsn(GETFIELD, owner, Names.ADDRESS, "J");
    }
    code.visitLdcInsn((long) field.offset);
    code.visitInsn(LADD);
  }

  /** Consumes a cached reference, which is also in a variable, and the address of its slot. */
  private static void returnIfCurrent(Code code, Type type, int variable, Label stale) {
    String check = type.getSort() == Type.ARRAY ? "isCurrentArray" : "isCurrent";
    code.runtime(Names.REFERENCES, check, "(Ljava/lang/Object;J)Z");
    code.visitJumpInsn(IFEQ, stale);
    code.load(type, variable);
    code.returnValue();
  }

  private static void accessLocal(Code code, FieldInfo field, int opcode) {
    code.loadParameters(0);
    code.visitFieldInsn(opcode, field.owner.name, field.name, field.type.getDescriptor());
  }

  private static void returnIfCached(Code code, FieldInfo field) {
    Label missing = new Label();
    accessLocal(code, field, field.isStatic() ? GETSTATIC : GETFIELD);
    code.visitInsn(DUP);
    code.store(field.type, code.firstFreeSlot());
    code.visitJumpInsn(IFNULL, missing);
    code.load(field.type, code.firstFreeSlot());
    code.returnValue();
    code.place(missing);
  }

  /** Stores the mark word of the first parameter in the first free slot, and branches on it. */
  private static void branchIfLocal(Code code, Slots slots, Label target) {
    slots.loadMark(target);
    code.visitInsn(DUP2);
    code.store(Type.LONG_TYPE, code.firstFreeSlot());
    code.visitInsn(LCONST_0);
    code.visitInsn(LCMP);
    code.visitJumpInsn(IFGE, target);
  }

  /** Generates a barrier whose descriptor matches the operands of an array instruction. */
  static Code array(ClassRewriter context, String operation, String descriptor) {
    ClassInfo owner = context.info;
    Code code =
        new Code(owner.name, ACC_PRIVATE | ACC_STATIC, Names.PREFIX + operation, descriptor);
    Slots slots = new Slots(code, context.hierarchy);
    switch (operation) {
      case "element" -> accessElement(code, slots);
      case "hoisted" -> accessHoisted(code, slots, null);
      case "hoistedIfShared" -> accessHoisted(code, slots, context);
      case "length" -> getLength(code);
      case "clone" -> cloneArray(code, slots);
      default -> createArray(code);
    }
    code.returnValue();
    return code;
  }

  private static void accessElement(Code code, Slots slots) {
    Label local = new Label();
    branchIfLocal(code, slots, local);
    Type type = Type.getType(code.parameters[0].getDescriptor().substring(1));
    boolean isStore = code.parameters.length == 3;
    int opcode = type.getOpcode(isStore ? IASTORE : IALOAD);
    if (opcode == AASTORE) {
      code.loadParameters(0);
      code.runtime(Names.ELEMENTS, "store", "([Ljava/lang/Object;ILjava/lang/Object;)V");
    } else if (opcode == AALOAD) {
      code.loadParameters(0);
      code.load(Type.LONG_TYPE, code.firstFreeSlot());
      code.runtime(Names.ELEMENTS, "loadByMark", LOAD_ELEMENT_DESCRIPTOR);
      code.cast(type);
    } else {
      slots.begin(type, null);
      code.loadParameter(0);
      code.load(Type.LONG_TYPE, code.firstFreeSlot());
      code.loadParameter(1);
      code.visitInsn(ICONST_0 + Code.shift(type));
      code.runtime(Names.ELEMENTS, "address", "(Ljava/lang/Object;JII)J");
      finishElement(code, slots, type, isStore);
    }
    code.returnValue();
    code.place(local);
    code.loadParameters(0);
    code.visitInsn(opcode);
  }

  private static void finishElement(Code code, Slots slots, Type type, boolean isStore) {
    if (isStore) {
      code.loadParameter(2);
      slots.put(type, false);
    } else {
      slots.get(type, false);
    }
    slots.keepHolderAlive();
  }

  /** The last two parameters are the length, and the address of the elements or zero. */
  private static void accessHoisted(Code code, Slots slots, ClassRewriter ifMayBecomeShared) {
    int data = code.parameters.length - 1;
    boolean isStore = data == 4;
    Type type = Type.getType(code.parameters[0].getDescriptor().substring(1));
    Label local = new Label();
    code.loadParameter(data);
    code.visitInsn(LCONST_0);
    code.visitInsn(LCMP);
    code.visitJumpInsn(IFLE, local);
    if (type.getSort() >= Type.ARRAY) {
      code.loadParameter(0);
      code.loadParameter(1);
      code.loadParameter(data);
      code.runtime(Names.ELEMENTS, "load", LOAD_ELEMENT_DESCRIPTOR);
      code.cast(type);
    } else {
      slots.begin(type, null);
      code.loadParameter(data);
      code.loadParameter(1);
      code.loadParameter(data - 1);
      code.visitInsn(ICONST_0 + Code.shift(type));
      code.runtime(Names.ELEMENTS, "address", "(JIII)J");
      finishElement(code, slots, type, isStore);
    }
    code.returnValue();
    code.place(local);
    for (int i = 0; i < data - 1; i++) {
      code.loadParameter(i);
    }
    if (ifMayBecomeShared != null) {
      code.instructions.add(
          ifMayBecomeShared.arrayBarrier("element", code.desc.replace("IJ)", ")")));
    } else {
      code.visitInsn(type.getOpcode(isStore ? IASTORE : IALOAD));
    }
  }

  /** Relies on the local body of a shared array having either the real length or none. */
  private static void getLength(Code code) {
    Label empty = new Label();
    code.loadParameter(0);
    code.visitInsn(ARRAYLENGTH);
    code.visitJumpInsn(IFLE, empty);
    code.loadParameter(0);
    code.visitInsn(ARRAYLENGTH);
    code.returnValue();
    code.place(empty);
    code.loadParameter(0);
    code.runtime(Names.ELEMENTS, "length", "(Ljava/lang/Object;)I");
  }

  private static void cloneArray(Code code, Slots slots) {
    Label local = new Label();
    branchIfLocal(code, slots, local);
    code.loadParameter(0);
    code.runtime(Names.ARRAY_COPIES, "copyOf", "(Ljava/lang/Object;)Ljava/lang/Object;");
    code.returnValue();
    code.place(local);
    code.loadParameter(0);
    String array = code.parameters[0].getDescriptor();
    code.visitMethodInsn(INVOKEVIRTUAL, array, "clone", "()Ljava/lang/Object;", false);
  }

  private static void createArray(Code code) {
    Type array = Type.getReturnType(code.desc);
    Type element = Type.getType(array.getDescriptor().substring(1));
    Label small = new Label();
    code.loadParameter(0);
    code.visitLdcInsn(SMALL_LENGTH_MAX);
    code.visitJumpInsn(IF_ICMPLE, small);
    code.loadParameters(0);
    code.visitLdcInsn(array);
    String parameters = code.desc.substring(0, code.desc.indexOf(')'));
    code.runtime(Names.NEW_ARRAYS, "newArray", parameters + "Ljava/lang/Class;)Ljava/lang/Object;");
    code.cast(array);
    code.returnValue();
    code.place(small);
    code.loadParameter(0);
    if (element.getSort() >= Type.ARRAY) {
      code.visitTypeInsn(ANEWARRAY, element.getInternalName());
    } else {
      code.visitIntInsn(NEWARRAY, NEWARRAY_TYPES.indexOf(element.getDescriptor()));
    }
  }
}
