package scifs.jvm.runtime.type;

import java.util.List;
import scifs.jvm.runtime.heap.Header;

/** The shared fields of an instance, or the static ones of a class. */
public final class Layout {
  public final Field[] fields;
  final int bytes;

  /** Differs between two versions of a class whose instances are incompatible. */
  final int fingerprint;

  /** For each local offset, the shared one, or zero if the local value is valid. */
  private final int[] translation;

  /** The reference fields, by the word that they occupy in the shared object. */
  private final Field[] bySlot;

  Layout(List<Field> declared) {
    fields = declared.toArray(new Field[0]);
    int end = Header.BYTES;
    long localEnd = 0;
    int hash = 0;
    for (Field field : fields) {
      end = Math.max(end, field.sharedOffset + field.bytes);
      localEnd = Math.max(localEnd, field.localOffset + field.bytes);
      hash = hash * 31 + field.name.hashCode();
      hash = hash * 31 + field.sharedOffset;
      hash = hash * 31 + field.descriptor;
    }
    bytes = (end + 7) & -8;
    fingerprint = hash;
    translation = new int[(int) localEnd];
    bySlot = new Field[bytes / 8];
    for (Field field : fields) {
      if (field.isReference) {
        bySlot[field.sharedOffset / 8] = field;
      }
      if (!field.isCopied) {
        translation[(int) field.localOffset] = field.sharedOffset;
      }
    }
  }

  /** Returns the address of the field that {@code Unsafe} knows by this offset, or zero. */
  public long locate(long address, long localOffset) {
    if (localOffset < 0 || localOffset >= translation.length) {
      return 0;
    }
    int offset = translation[(int) localOffset];
    return offset == 0 ? 0 : address + offset;
  }

  /** Returns the reference field at an offset in the shared object, or null. */
  Field fieldAt(long sharedOffset) {
    return sharedOffset >= 0 && sharedOffset < bytes ? bySlot[(int) sharedOffset / 8] : null;
  }
}
