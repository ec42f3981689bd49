package scifs.jvm.runtime.type;

import java.lang.ref.Reference;
import java.util.ArrayList;
import java.util.List;
import scifs.jvm.runtime.object.Jdk;

/** A field that has a place in the shared heap. */
public final class Field {
  public final Class<?> owner;
  public final String name;

  /** Each mirror has a copy of the value, which never changes. */
  public final boolean isCopied;

  /** Once the object is shared, only the heap has the value. */
  public final boolean isVolatile;

  public final boolean isFinal;
  final char descriptor;
  public final boolean isReference;

  /** This is the field of a reference object that does not keep its value alive. */
  public final boolean isReferent;

  final int bytes;
  public final int sizeShift;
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
    isReferent = owner == Reference.class && name.equals("referent");
    sizeShift = Jdk.sizeShift(descriptor);
    bytes = 1 << sizeShift;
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

  public boolean isBoolean() {
    return descriptor == 'Z';
  }

  /** Returns whether each mirror has a value of its own, with a twin. */
  public boolean isReplicated() {
    return !isCopied && !isVolatile;
  }

  @Override
  public String toString() {
    if (owner.isHidden()) {
      return "a variable captured by a lambda in " + owner.getNestHost().getName();
    }
    return owner.getName() + "." + name;
  }
}
