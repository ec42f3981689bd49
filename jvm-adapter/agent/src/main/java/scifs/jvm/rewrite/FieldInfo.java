package scifs.jvm.rewrite;

import org.objectweb.asm.Opcodes;
import org.objectweb.asm.Type;

/** A declared field, and its place in the shared heap. */
final class FieldInfo {
  enum Mode {
    /** Each JVM has its own value. */
    LOCAL,
    /** The value never changes once it is shared, so each JVM reads a copy. */
    COPIED,
    /** Once its object is shared, the shared heap has the master copy of the value. */
    SHARED
  }

  final ClassInfo owner;
  final int access;
  final String name;
  final Type type;
  final boolean isConstant;
  Mode mode = Mode.LOCAL;
  int offset;

  FieldInfo(ClassInfo owner, int access, String name, String descriptor, boolean isConstant) {
    this.owner = owner;
    this.access = access;
    this.name = name;
    this.type = Type.getType(descriptor);
    this.isConstant = isConstant;
  }

  boolean isStatic() {
    return (access & Opcodes.ACC_STATIC) != 0;
  }

  boolean isInjected() {
    return name.startsWith(Names.PREFIX);
  }

  /** Returns whether only the JVM that owns the object has the value. */
  boolean isForwarded() {
    return owner.isForwarded() && !isStatic() && !isInjected();
  }

  boolean isFinal() {
    return (access & Opcodes.ACC_FINAL) != 0;
  }

  boolean isVolatile() {
    return (access & Opcodes.ACC_VOLATILE) != 0 || owner.isLockFree && !isFinal() && !isStatic();
  }

  boolean isReference() {
    return type.getSort() >= Type.ARRAY;
  }

  /** Returns whether every mirror has the current value, so that reading it needs no barrier. */
  boolean isReadLocally() {
    return mode != Mode.SHARED || !isVolatile() && !isReference();
  }

  /** Returns C for a copied field. A shared one has F if it is final, V if volatile, or else S. */
  char modeLetter() {
    if (mode == Mode.COPIED) {
      return 'C';
    } else if (isFinal()) {
      return 'F';
    }
    return isVolatile() ? 'V' : 'S';
  }

  /** Returns the size in the shared heap. */
  int bytes() {
    return 1 << Code.shift(type);
  }

  /** Returns a name that does not clash with the accessors of a hidden field of a superclass. */
  String accessorName() {
    return Names.PREFIX + name + "$" + Integer.toHexString(owner.name.hashCode());
  }

  String getterDescriptor() {
    return "()" + type.getDescriptor();
  }

  String setterDescriptor() {
    return "(" + type.getDescriptor() + ")V";
  }
}
