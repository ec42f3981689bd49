package scifs.jvm.runtime.barrier;

import static scifs.jvm.runtime.heap.Heap.U;

import scifs.jvm.runtime.heap.Bits;
import scifs.jvm.runtime.mirror.Changes;
import scifs.jvm.runtime.mirror.Slot;
import scifs.jvm.runtime.mirror.Update;
import scifs.jvm.runtime.object.Jdk;
import scifs.jvm.runtime.object.SharedObject;
import scifs.jvm.runtime.type.Field;
import scifs.jvm.runtime.type.Shape;

/**
 * Lets the application's native code use the fields of a shared argument. JNI has no barriers, so
 * the references and the volatile fields are loaded before the call, and changes are recorded after
 * it.
 */
final class FieldLoan {
  private static volatile boolean hasWarned;

  private final SharedObject mirror;
  private final Field[] fields;

  // The values at the start of the loan.
  private final long[] bits;
  private final Object[] references;

  FieldLoan(SharedObject mirror) {
    this.mirror = mirror;
    fields = Shape.of(mirror.getClass()).layout().fields;
    bits = new long[fields.length];
    references = new Object[fields.length];
    for (int i = 0; i < fields.length; i++) {
      if (!fields[i].isCopied) {
        lend(i, Slot.ofField(mirror, fields[i]));
      }
    }
  }

  private void lend(int index, Slot slot) {
    Field field = fields[index];
    if (field.isReference) {
      references[index] = field.isVolatile ? slot.getReferenceVolatile() : slot.getReference();
      if (field.isVolatile) {
        U.putReference(mirror, field.localOffset, references[index]);
      }
      warnIfPaged(field, references[index]);
    } else if (field.isVolatile) {
      bits[index] = slot.getVolatile(field.sizeShift);
      Bits.put(mirror, field.localOffset, field.sizeShift, bits[index]);
    }
  }

  private static void warnIfPaged(Field field, Object value) {
    // Libraries do not depend on the JDK's private fields, such as the array of a buffer.
    if (hasWarned || !Elements.isPaged(value) || Jdk.contains(field.owner.getModule())) {
      return;
    }
    // Most native methods never look at the field, so an exception would be too strict.
    hasWarned = true;
    System.err.println(
        "scifs: if native code uses the shared array in "
            + field
            + ", it gets wrong elements; pass that array as an argument instead");
  }

  void writeBack() {
    for (int i = 0; i < fields.length; i++) {
      if (fields[i].isVolatile) {
        writeBackVolatile(i, Slot.ofField(mirror, fields[i]));
      }
      if (references[i] != null && !(references[i] instanceof Object[])) {
        Elements.afterNativeStores(references[i]);
      }
    }
    Changes.afterStore(mirror);
  }

  private void writeBackVolatile(int index, Slot slot) {
    Field field = fields[index];
    // If the shared value has changed too, the local one may just be that of a later loan.
    if (field.isReference) {
      Object value = U.getReference(mirror, field.localOffset);
      if (value != references[index]) {
        slot.compareAndExchangeReference(references[index], value);
      }
    } else {
      long value = Bits.get(mirror, field.localOffset, field.sizeShift);
      if (value != bits[index]) {
        slot.update(Update.COMPARE_AND_EXCHANGE, field.sizeShift, value, bits[index]);
      }
    }
  }
}
