package scifs.jvm.runtime.barrier;

import static scifs.jvm.runtime.heap.Heap.U;

import java.util.ArrayList;
import java.util.List;
import scifs.jvm.runtime.object.Addresses;
import scifs.jvm.runtime.object.Jdk;
import scifs.jvm.runtime.object.SharedObject;
import scifs.jvm.runtime.type.Field;
import scifs.jvm.runtime.type.Shape;

/**
 * Lets the application's native code use the fields of a shared argument. JNI accesses the local
 * fields of the mirror, so they are loaded before the call, and changes are stored after it.
 */
final class FieldLoan {
  private static volatile boolean hasWarned;

  private final SharedObject mirror;
  private final Field[] fields;

  /** The primitive values at the start of the loan. */
  private final long[] lent;

  /** The loans of the fields that refer to primitive arrays. */
  private final List<BodyLoan> arrays = new ArrayList<>();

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
        Object value = References.get(mirror, slotOf(field));
        U.putReference(mirror, field.localOffset, value);
        if (value != null && value.getClass().isArray()) {
          lendArray(field, value);
        }
      } else {
        field.loadPrimitive(mirror.$scifs$address, mirror);
        lent[i] = field.bitsAt(mirror, field.localOffset);
      }
    }
  }

  private void lendArray(Field field, Object array) {
    // Libraries do not depend on the JDK's private fields, such as the array of a buffer.
    if (Jdk.contains(field.owner.getModule())) {
      return;
    }
    BodyLoan loan = array instanceof Object[] ? null : BodyLoan.open(array);
    if (loan != null) {
      arrays.add(loan);
    } else if (!hasWarned) {
      // Most native methods never look at the field, so an exception would be too strict.
      hasWarned = true;
      System.err.println(
          "scifs: if native code uses the shared array in "
              + field
              + ", it gets wrong elements; pass that array as an argument instead");
    }
  }

  void writeBack() {
    for (BodyLoan array : arrays) {
      array.close();
    }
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
