package scifs.jvm.runtime.type;

import static scifs.jvm.runtime.heap.Heap.U;

import java.util.ArrayList;
import java.util.List;
import scifs.jvm.runtime.object.Jdk;

/** A field that has a place in the shared heap. */
public final class Field {
  public final Class<?> owner;
  public final String name;

  /** Each mirror has a copy of the value, which never changes. */
  public final boolean isCopied;

  /**
   * Mirrors cache the value. They load a primitive one at once, and a reference when it is used.
   */
  public final boolean isFinal;

  final boolean isVolatile;
  final char descriptor;
  public final boolean isReference;
  final int bytes;
  public final long localOffset;
  public final int sharedOffset;

  /** The description is the mode, the type and the shared offset, as in {@code SI24}. */
  private Field(Class<?> owner, String name, String description) {
    this.owner = owner;
    this.name = name;
    isCopied = description.charAt(0) == 'C';
    isFinal = description.charAt(0) == 'F';
    isVolatile = description.charAt(0) == 'V';
    descriptor = description.charAt(1);
    isReference = descriptor == 'L';
    bytes = 1 << Jdk.sizeShift(descriptor);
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

  /** Copies a primitive value from a local object to a shared one. */
  public void storePrimitive(Object object, long address) {
    long slot = address + sharedOffset;
    switch (bytes) {
      case 1 -> U.putByte(slot, U.getByte(object, localOffset));
      case 2 -> U.putShort(slot, U.getShort(object, localOffset));
      case 4 -> U.putInt(slot, U.getInt(object, localOffset));
      default -> U.putLong(slot, U.getLong(object, localOffset));
    }
  }

  /** Copies a primitive value from a shared object to a local one. */
  public void loadPrimitive(long address, Object object) {
    long slot = address + sharedOffset;
    switch (bytes) {
      case 1 -> U.putByte(object, localOffset, U.getByte(slot));
      case 2 -> U.putShort(object, localOffset, U.getShort(slot));
      case 4 -> U.putInt(object, localOffset, U.getInt(slot));
      default -> U.putLong(object, localOffset, U.getLong(slot));
    }
  }

  /** Reads a primitive value of this field's size, from an object or from an address. */
  public long bitsAt(Object base, long offset) {
    return switch (bytes) {
      case 1 -> U.getByte(base, offset);
      case 2 -> U.getShort(base, offset);
      case 4 -> U.getInt(base, offset);
      default -> U.getLong(base, offset);
    };
  }

  @Override
  public String toString() {
    if (owner.isHidden()) {
      return "a variable captured by a lambda in " + owner.getNestHost().getName();
    }
    return owner.getName() + "." + name;
  }
}
