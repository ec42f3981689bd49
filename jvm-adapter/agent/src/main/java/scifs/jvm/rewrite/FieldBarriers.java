package scifs.jvm.rewrite;

import static org.objectweb.asm.Opcodes.*;
import static org.objectweb.asm.Opcodes.ACC_PUBLIC;
import static org.objectweb.asm.Opcodes.ACC_STATIC;
import static org.objectweb.asm.Opcodes.DUP;
import static org.objectweb.asm.Opcodes.GETFIELD;
import static org.objectweb.asm.Opcodes.GETSTATIC;
import static org.objectweb.asm.Opcodes.IAND;
import static org.objectweb.asm.Opcodes.ICONST_0;
import static org.objectweb.asm.Opcodes.IFEQ;
import static org.objectweb.asm.Opcodes.IFLE;
import static org.objectweb.asm.Opcodes.IFNONNULL;
import static org.objectweb.asm.Opcodes.POP;
import static org.objectweb.asm.Opcodes.POP2;
import static org.objectweb.asm.Opcodes.PUTFIELD;
import static org.objectweb.asm.Opcodes.PUTSTATIC;

import org.objectweb.asm.Label;
import org.objectweb.asm.Type;

/**
 * Generates the methods that replace accesses to a field. A call is no longer than the instruction,
 * and the JIT inlines it. Each barrier makes the JVM's own access first, and then tests whether the
 * object is shared. A load of a plain primitive value needs none.
 */
final class FieldBarriers {
  static final String MIRROR = "L" + Names.SHARED_OBJECT + ";";
  private static final String OBJECT = "Ljava/lang/Object;";

  private final FieldInfo field;
  private final Code code;

  private FieldBarriers(FieldInfo field, String descriptor) {
    this.field = field;
    int access = ACC_PUBLIC | (field.isStatic() ? ACC_STATIC : ACC_FINAL);
    code = new Code(field.owner.name, access, field.accessorName(), descriptor);
  }

  static Code getter(FieldInfo field) {
    FieldBarriers barrier = new FieldBarriers(field, field.getterDescriptor());
    if (field.isVolatile()) {
      barrier.getVolatile();
    } else {
      barrier.getReference();
    }
    Code.keepFromC1(barrier.code, barrier.code.firstFreeSlot());
    return barrier.code;
  }

  static Code setter(FieldInfo field) {
    FieldBarriers barrier = new FieldBarriers(field, field.setterDescriptor());
    if (field.isVolatile()) {
      barrier.putVolatile();
    } else {
      barrier.put();
    }
    return barrier.code;
  }

  /** Null stands for an unresolved reference only if the field's bit among the gaps is set. */
  private void getReference() {
    Label done = new Label();
    accessOwn(field.isStatic() ? GETSTATIC : GETFIELD);
    code.visitInsn(DUP);
    code.visitJumpInsn(IFNONNULL, done);
    pushMirror();
    code.visitFieldInsn(GETFIELD, Names.SHARED_OBJECT, Names.GAPS, "I");
    code.visitLdcInsn(Names.gapBit(field.offset));
    code.visitInsn(IAND);
    code.visitJumpInsn(IFEQ, done);
    code.visitInsn(POP);
    pushSlot();
    code.runtime(Names.REFERENCES, "resolve", "(" + MIRROR + "I)" + OBJECT);
    code.cast(field.type);
    code.place(done, code.parameters, Code.frameType(field.type));
    code.returnValue();
  }

  private void getVolatile() {
    Label local = new Label();
    if (!field.isStatic()) {
      accessOwn(GETFIELD);
      jumpUnlessShared(local);
      code.visitInsn(field.type.getSize() == 2 ? POP2 : POP);
    }
    pushSlot();
    if (field.isReference()) {
      code.runtime(Names.VOLATILES, "getReference", "(" + MIRROR + "I)" + OBJECT);
      code.cast(field.type);
    } else {
      code.visitInsn(ICONST_0 + Code.shift(field.type));
      code.runtime(Names.VOLATILES, "get", "(" + MIRROR + "II)J");
      code.fromBits(field.type);
    }
    if (!field.isStatic()) {
      code.place(local, code.parameters, Code.frameType(field.type));
    }
    code.returnValue();
  }

  private void put() {
    Label done = new Label();
    if (field.isStatic()) {
      // The first use of the mirror loads the fields, which must not undo the store.
      pushMirror();
      code.visitInsn(POP);
    }
    // Only a constructor may assign a final field, so it does that before it calls the setter.
    if (!field.isFinal()) {
      accessOwn(field.isStatic() ? PUTSTATIC : PUTFIELD);
    }
    if (!field.isStatic()) {
      jumpUnlessShared(done);
    }
    if (field.isReference()) {
      pushSlot();
      code.loadParameter(code.parameters.length - 1);
      code.runtime(Names.REFERENCES, "afterStore", "(" + MIRROR + "I" + OBJECT + ")V");
    } else {
      pushMirror();
      code.runtime(Names.CHANGED_BLOCKS, "afterStore", "(" + MIRROR + ")V");
    }
    code.place(done);
    code.returnValue();
  }

  private void putVolatile() {
    if (!field.isStatic()) {
      Label shared = new Label();
      code.loadParameter(0);
      code.runtime(Names.EPOCHS, "open", "(" + OBJECT + ")Z");
      code.visitJumpInsn(IFEQ, shared);
      accessOwn(PUTFIELD);
      code.runtime(Names.EPOCHS, "close", "()V");
      code.returnValue();
      code.place(shared);
    }
    pushSlot();
    if (field.isReference()) {
      code.loadParameter(code.parameters.length - 1);
      code.runtime(Names.VOLATILES, "putReference", "(" + MIRROR + "I" + OBJECT + ")V");
    } else {
      code.visitInsn(ICONST_0 + Code.shift(field.type));
      code.loadParameter(code.parameters.length - 1);
      code.toBits(field.type);
      code.runtime(Names.VOLATILES, "put", "(" + MIRROR + "IIJ)V");
    }
    code.returnValue();
  }

  private void accessOwn(int opcode) {
    code.loadParameters(0);
    code.visitFieldInsn(opcode, field.owner.name, field.name, field.type.getDescriptor());
  }

  private void jumpUnlessShared(Label target) {
    code.loadParameter(0);
    code.visitFieldInsn(GETFIELD, Names.SHARED_OBJECT, Names.ADDRESS, "J");
    code.jumpOnSign(IFLE, target);
  }

  private void pushMirror() {
    if (field.isStatic()) {
      pushStatics(code, field.owner.name);
    } else {
      code.loadParameter(0);
    }
  }

  private void pushSlot() {
    pushMirror();
    code.visitLdcInsn(field.offset);
  }

  /** Pushes the mirror of the static fields of a class. */
  static void pushStatics(Code code, String owner) {
    code.visitFieldInsn(GETSTATIC, owner, Names.STATICS_MIRROR, MIRROR);
    code.visitLdcInsn(Type.getObjectType(owner));
    code.runtime(Names.STATICS, "mirror", "(" + MIRROR + "Ljava/lang/Class;)" + MIRROR);
  }
}
