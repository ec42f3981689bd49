package scifs.jvm.runtime.mirror;

import static scifs.jvm.runtime.heap.Heap.U;

import scifs.jvm.runtime.object.Addresses;
import scifs.jvm.runtime.object.SharedObject;
import scifs.jvm.runtime.type.Field;
import scifs.jvm.runtime.type.Shape;

/** Fills and clears the local fields and elements of a mirror, which cache the shared ones. */
public final class Caches {
  private Caches() {}

  /**
   * Loads the primitive final fields, which are read without a barrier. Requires a {@link Lane}, so
   * that an update of the fields cannot miss a mirror that is being created.
   */
  public static void loadFinalPrimitives(SharedObject mirror, Shape shape, long address) {
    for (Field field : shape.layout().fields) {
      if (field.isFinal && !field.isReference) {
        field.loadPrimitive(address, mirror);
      }
    }
  }

  /** Drops the references that a mirror has cached, or had when it was promoted. */
  public static void clearReferences(Object mirror) {
    if (!Addresses.isShared(mirror)) {
      return;
    }
    if (mirror instanceof Object[] elements) {
      // Arrays.fill has barriers, and would clear the shared elements.
      for (int i = 0; i < elements.length; i++) {
        elements[i] = null;
      }
    } else if (mirror instanceof SharedObject) {
      for (Field field : Shape.of(mirror.getClass()).layout().fields) {
        if (field.isReference && !field.isCopied) {
          U.putReference(mirror, field.localOffset, null);
        }
      }
    }
  }
}
