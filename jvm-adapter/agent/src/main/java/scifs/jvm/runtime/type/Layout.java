package scifs.jvm.runtime.type;

import java.util.List;
import scifs.jvm.runtime.heap.Header;

/** The shared fields of an instance, or the static ones of a class. */
public final class Layout {
  public final Field[] fields;
  public final int bytes;

  /** A plain boolean field can change, so a thread may poll it. */
  public final boolean hasFlag;

  /** Differs between two versions of a class whose instances are incompatible. */
  final int fingerprint;

  /** The fields that can change, by their offset in the Java object. */
  private final Field[] byLocalOffset;

  /** The reference fields, by the word that they occupy in the shared object. */
  private final Field[] bySlot;

  Layout(List<Field> declared) {
    fields = declared.toArray(new Field[0]);
    int end = Header.BYTES;
    long localEnd = 0;
    int hash = 0;
    boolean hasBoolean = false;
    for (Field field : fields) {
      end = Math.max(end, field.sharedOffset + field.bytes);
      localEnd = Math.max(localEnd, field.localOffset + field.bytes);
      hash = hash * 31 + field.name.hashCode();
      hash = hash * 31 + field.sharedOffset;
      hash = hash * 31 + field.descriptor;
      hasBoolean |= field.isBoolean() && field.isReplicated() && !field.isFinal;
    }
    hasFlag = hasBoolean;
    bytes = (end + 7) & -8;
    fingerprint = hash;
    byLocalOffset = new Field[(int) localEnd];
    bySlot = new Field[bytes / 8];
    for (Field field : fields) {
      if (field.isReference) {
        bySlot[field.sharedOffset / 8] = field;
      }
      if (!field.isCopied) {
        byLocalOffset[(int) field.localOffset] = field;
      }
    }
  }

  /** Returns the field that {@code Unsafe} knows by this offset, or null if it is not shared. */
  public Field fieldAtLocal(long offset) {
    return offset >= 0 && offset < byLocalOffset.length ? byLocalOffset[(int) offset] : null;
  }

  /** Returns the reference field at an offset in the shared object. */
  public Field referenceAt(int sharedOffset) {
    return bySlot[sharedOffset / 8];
  }
}
