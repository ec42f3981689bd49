package scifs.jvm.runtime;

import static scifs.jvm.runtime.Heap.U;

import java.util.ArrayList;
import java.util.List;

/** A field that has a place in the shared heap. */
final class Field {
  final Class<?> owner;
  final String name;

  /** Each mirror has a copy of the value, which never changes. */
  final boolean isCopied;

  /**
   * Mirrors cache the value. They load a primitive one at once, and a reference when it is used.
   */
  final boolean isFinal;

  final char descriptor;
  final boolean isReference;
  final int bytes;
  final long localOffset;
  final int sharedOffset;

  private Field(Class<?> owner, String name, String description) {
    this.owner = owner;
    this.name = name;
    isCopied = description.charAt(0) == 'C';
    isFinal = description.charAt(0) == 'F';
    descriptor = description.charAt(1);
    isReference = descriptor == 'L';
    bytes = 1 << shift(descriptor);
    localOffset = Jdk.offset(owner, name);
    sharedOffset = Integer.parseInt(description.substring(2));
  }

  /** Parses the layout that the rewriter has stored in a class. */
  static List<Field> parse(Class<?> owner, String layout) {
    List<Field> fields = new ArrayList<>();
    String[] words = layout.split(";");
    for (int i = 0; i + 1 < words.length; i += 2) {
      fields.add(new Field(owner, words[i], words[i + 1]));
    }
    return fields;
  }

  /** Returns the field at an address. The holder is the class of a static field. */
  static Field at(Object holder, long slot) {
    return holder instanceof SharedObject object
        ? Shape.of(holder.getClass()).layout().fieldAt(slot - object.$scifs$address)
        : Statics.of((Class<?>) holder).fieldAt(slot);
  }

  /** Returns the binary logarithm of the size that a type has in the shared heap. */
  static int shift(char descriptor) {
    return switch (descriptor) {
      case 'Z', 'B' -> 0;
      case 'C', 'S' -> 1;
      case 'I', 'F' -> 2;
      default -> 3;
    };
  }

  /** Copies a primitive value from a local object to a shared one. */
  void store(Object object, long address) {
    long slot = address + sharedOffset;
    switch (bytes) {
      case 1 -> U.putByte(slot, U.getByte(object, localOffset));
      case 2 -> U.putShort(slot, U.getShort(object, localOffset));
      case 4 -> U.putInt(slot, U.getInt(object, localOffset));
      default -> U.putLong(slot, U.getLong(object, localOffset));
    }
  }

  /** Copies a value from a shared object to a local one. */
  void load(long address, Object object) {
    long slot = address + sharedOffset;
    switch (isReference ? 0 : bytes) {
      case 0 -> U.putReference(object, localOffset, References.load(slot));
      case 1 -> U.putByte(object, localOffset, U.getByte(slot));
      case 2 -> U.putShort(object, localOffset, U.getShort(slot));
      case 4 -> U.putInt(object, localOffset, U.getInt(slot));
      default -> U.putLong(object, localOffset, U.getLong(slot));
    }
  }

  @Override
  public String toString() {
    if (owner.isHidden()) {
      return "a variable captured by a lambda in " + owner.getNestHost().getName();
    }
    return owner.getName() + "." + name;
  }
}
