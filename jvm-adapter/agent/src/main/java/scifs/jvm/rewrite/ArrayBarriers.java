package scifs.jvm.rewrite;

import static org.objectweb.asm.Opcodes.*;
import static org.objectweb.asm.Opcodes.ACC_STATIC;
import static org.objectweb.asm.Opcodes.ARRAYLENGTH;
import static org.objectweb.asm.Opcodes.DUP;
import static org.objectweb.asm.Opcodes.GETSTATIC;
import static org.objectweb.asm.Opcodes.IALOAD;
import static org.objectweb.asm.Opcodes.IAND;
import static org.objectweb.asm.Opcodes.IASTORE;
import static org.objectweb.asm.Opcodes.ICONST_0;
import static org.objectweb.asm.Opcodes.ICONST_1;
import static org.objectweb.asm.Opcodes.IFEQ;
import static org.objectweb.asm.Opcodes.IFGE;
import static org.objectweb.asm.Opcodes.IFLE;
import static org.objectweb.asm.Opcodes.IFNONNULL;
import static org.objectweb.asm.Opcodes.INVOKEVIRTUAL;
import static org.objectweb.asm.Opcodes.L2I;
import static org.objectweb.asm.Opcodes.LCMP;
import static org.objectweb.asm.Opcodes.POP;

import org.objectweb.asm.Label;
import org.objectweb.asm.Type;

/**
 * Generates the methods that replace instructions on arrays. Their descriptors match the operands.
 * Each class gets its own barriers, so that each has its own branch profile.
 *
 * <p>The Java object of a paged array is empty, so a load of a primitive value tests only the
 * length, which the JVM has to read anyway.
 */
final class ArrayBarriers {
  /** The descriptors of the operands of newarray, which start at 4. */
  static final String NEWARRAY_TYPES = "....ZCFDBSIJ";

  /** Arrays of up to this many elements are always created in the JVM's heap. */
  private static final int SMALL_LENGTH_MAX = 4096;

  private static final String OBJECT = "Ljava/lang/Object;";

  private final Code code;
  private final Slots slots;

  private ArrayBarriers(Code code, Hierarchy hierarchy) {
    this.code = code;
    slots = new Slots(code, hierarchy);
  }

  static Code generate(ClassRewriter context, String operation, String descriptor) {
    Code code =
        new Code(context.info.name, ACC_PRIVATE | ACC_STATIC, Names.PREFIX + operation, descriptor);
    ArrayBarriers barrier = new ArrayBarriers(code, context.hierarchy);
    switch (operation) {
      case "element" -> barrier.accessElement();
      case "hoisted" -> barrier.accessHoisted(false);
      case "hoistedInSweep" -> barrier.accessHoisted(true);
      case "pagedMode" -> barrier.getPagedMode();
      case "length" -> barrier.getLength();
      case "clone" -> barrier.cloneArray();
      default -> barrier.createArray();
    }
    code.returnValue();
    // A load is called only if its fast path has failed, and the other operations are long anyway.
    boolean isStore = Type.getReturnType(descriptor) == Type.VOID_TYPE;
    if (!isStore && !operation.equals("hoisted")) {
      Code.keepFromC1(code, code.firstFreeSlot());
    }
    return code;
  }

  private Type elementType() {
    return Type.getType(code.parameters[0].getDescriptor().substring(1));
  }

  /** The array must not be null. */
  private void jumpUnlessShared(Label target) {
    slots.loadMark(target);
    code.jumpOnSign(IFGE, target);
  }

  /** Makes the JVM's own access, with the first two or three parameters. */
  private void accessOwn(boolean isStore) {
    for (int i = 0; i < (isStore ? 3 : 2); i++) {
      code.loadParameter(i);
    }
    code.visitInsn(elementType().getOpcode(isStore ? IASTORE : IALOAD));
  }

  private void accessElement() {
    boolean isStore = code.parameters.length == 3;
    if (elementType().getSort() < Type.ARRAY) {
      accessPrimitive(isStore);
    } else if (isStore) {
      putReference();
    } else {
      getReference();
    }
  }

  private void getReference() {
    Label done = new Label();
    accessOwn(false);
    code.visitInsn(DUP);
    code.visitJumpInsn(IFNONNULL, done);
    jumpUnlessShared(done);
    code.visitInsn(POP);
    code.loadParameters(0);
    code.runtime(Names.REFERENCES, "resolve", "([" + OBJECT + "I)" + OBJECT);
    code.cast(elementType());
    code.place(done, code.parameters, Code.frameType(elementType()));
  }

  private void putReference() {
    Label done = new Label();
    accessOwn(true);
    jumpUnlessShared(done);
    code.loadParameters(0);
    code.runtime(Names.REFERENCES, "afterStore", "([" + OBJECT + "I" + OBJECT + ")V");
    code.place(done);
  }

  private void accessPrimitive(boolean isStore) {
    Label empty = new Label();
    code.loadParameter(0);
    code.visitInsn(ARRAYLENGTH);
    code.visitJumpInsn(IFEQ, empty);
    accessOwn(isStore);
    if (isStore) {
      recordStore(new Label());
    }
    code.returnValue();
    code.place(empty);
    code.loadParameters(0);
    code.runtime(Names.PAGED, isStore ? "put" : "get", code.desc);
  }

  /** Ends at the label, which it places. */
  private void recordStore(Label done) {
    jumpUnlessShared(done);
    callAfterStore();
    code.place(done);
  }

  private void callAfterStore() {
    code.loadParameter(0);
    code.loadParameter(1);
    code.visitInsn(ICONST_0 + Code.shift(elementType()));
    code.runtime(Names.ELEMENTS, "afterStore", "(" + OBJECT + "II)V");
  }

  /** The last two parameters are the length, and the result of {@code Elements.modeOf}. */
  private void accessHoisted(boolean isInSweep) {
    int mode = code.parameters.length - 1;
    boolean isStore = mode == 4;
    Type type = elementType();
    Label own = new Label();
    code.loadParameter(mode);
    code.jumpOnSign(IFLE, own);
    slots.begin();
    code.loadParameter(mode);
    code.loadParameter(1);
    code.loadParameter(mode - 1);
    code.visitInsn(ICONST_0 + Code.shift(type));
    code.runtime(Names.ELEMENTS, "address", "(JIII)J");
    if (isStore) {
      code.loadParameter(2);
      slots.put(type);
      recordPagedStore(mode);
    } else {
      slots.get(type);
    }
    slots.keepHolderAlive();
    code.returnValue();
    code.place(own);
    accessOwn(isStore);
    if (isStore && !isInSweep) {
      Label done = new Label();
      code.loadParameter(mode);
      code.visitFieldInsn(GETSTATIC, Names.MARKS, "generation", "J");
      code.visitInsn(LCMP);
      code.visitJumpInsn(IFEQ, done);
      recordStore(done);
    }
  }

  /** The lowest bit of the mode says whether another JVM replicates the array. */
  private void recordPagedStore(int mode) {
    Label done = new Label();
    code.loadParameter(mode);
    code.visitInsn(L2I);
    code.visitInsn(ICONST_1);
    code.visitInsn(IAND);
    code.visitJumpInsn(IFEQ, done);
    callAfterStore();
    code.place(done);
  }

  /**
   * Returns zero unless the array may be paged. Reading the mark word would make C2 repeat its
   * other loads, which costs more than a short loop does, such as those of Weka's quicksort.
   */
  private void getPagedMode() {
    Label empty = new Label();
    code.loadParameter(0);
    code.visitInsn(ARRAYLENGTH);
    code.visitJumpInsn(IFEQ, empty);
    code.visitInsn(LCONST_0);
    code.returnValue();
    code.place(empty);
    code.loadParameter(0);
    code.runtime(Names.ELEMENTS, "modeOf", "(" + OBJECT + ")J");
  }

  private void getLength() {
    Label empty = new Label();
    code.loadParameter(0);
    code.visitInsn(ARRAYLENGTH);
    code.visitJumpInsn(IFEQ, empty);
    code.loadParameter(0);
    code.visitInsn(ARRAYLENGTH);
    code.returnValue();
    code.place(empty);
    code.loadParameter(0);
    code.runtime(Names.ELEMENTS, "length", "(" + OBJECT + ")I");
  }

  private void cloneArray() {
    Label local = new Label();
    // Unsafe does not check for null.
    code.loadParameter(0);
    code.visitInsn(ARRAYLENGTH);
    code.visitInsn(POP);
    jumpUnlessShared(local);
    code.loadParameter(0);
    code.runtime(Names.ARRAY_COPIES, "copyOf", "(" + OBJECT + ")" + OBJECT);
    code.returnValue();
    code.place(local);
    code.loadParameter(0);
    String array = code.parameters[0].getDescriptor();
    code.visitMethodInsn(INVOKEVIRTUAL, array, "clone", "()" + OBJECT, false);
  }

  private void createArray() {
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
