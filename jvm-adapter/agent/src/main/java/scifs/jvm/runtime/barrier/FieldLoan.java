package scifs.jvm.runtime.barrier;

import static scifs.jvm.runtime.heap.Heap.U;

import scifs.jvm.runtime.object.Addresses;
import scifs.jvm.runtime.object.SharedObject;
import scifs.jvm.runtime.type.Field;
import scifs.jvm.runtime.type.Shape;

/**
 * Lets the application's native code use the fields of a shared argument. JNI accesses the local
 * fields of the mirror, so they are loaded before the call, and changes are stored after it.
 */
final class FieldLoan {
  private final SharedObject mirror;
  private final Field[] fields;

  /** The primitive values at the start of the loan. */
  private final long[] lent;

  FieldLoan(SharedObject mirror) {
    this.mirror = mirror;
    fields = Shape.of(mirror.getClass()).layout().fields;
    lent = new long[fields.length];
    for (int i = 0; i < fields.length; i++) {
      Field field = fields[i];
      if (field.isCopied) {
        continue;
      }
      if (field.isReference) {
        U.putReference(mirror, field.localOffset, References.get(mirror, slotOf(field)));
      } else {
        field.loadPrimitive(mirror.$scifs$address, mirror);
        lent[i] = field.bitsAt(mirror, field.localOffset);
      }
    }
  }

  void writeBack() {
    for (int i = 0; i < fields.length; i++) {
      writeBackField(i);
    }
  }

  private void writeBackField(int index) {
    Field field = fields[index];
    if (field.isCopied) {
      return;
    }
    if (field.isReference) {
      // Barriers use the field as a cache, but only for objects that are shared.
      Object value = U.getReference(mirror, field.localOffset);
      if (value != null && Addresses.find(value) == 0) {
        References.put(mirror, slotOf(field), value);
      }
      return;
    }
    // If the shared value has changed too, the local one may just be that of a later loan.
    boolean hasChanged = field.bitsAt(mirror, field.localOffset) != lent[index];
    if (hasChanged && field.bitsAt(null, slotOf(field)) == lent[index]) {
      field.storePrimitive(mirror, mirror.$scifs$address);
    }
  }

  private long slotOf(Field field) {
    return mirror.$scifs$address + field.sharedOffset;
  }
}
