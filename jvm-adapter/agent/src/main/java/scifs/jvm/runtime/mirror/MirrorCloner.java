package scifs.jvm.runtime.mirror;

import static scifs.jvm.runtime.heap.Heap.U;

import java.lang.ref.Reference;
import scifs.jvm.runtime.object.Cloner;
import scifs.jvm.runtime.object.SharedObject;
import scifs.jvm.runtime.type.Field;
import scifs.jvm.runtime.type.Shape;

/** Completes the clone of a mirror with its volatile fields and its unresolved references. */
public final class MirrorCloner extends Cloner {
  public MirrorCloner() {}

  @Override
  protected void complete(Object original, Object copy) {
    SharedObject mirror = (SharedObject) original;
    ((SharedObject) copy).$scifs$gaps = 0;
    for (Field field : Shape.of(mirror.getClass()).layout().fields) {
      if (field.isVolatile) {
        Materializer.loadField(field, mirror.$scifs$address, copy);
      } else if (field.isReference && !field.isCopied) {
        U.putReference(copy, field.localOffset, Slot.ofField(mirror, field).getReference());
      }
    }
    Field link = Shape.of(mirror.getClass()).link;
    if (link != null) {
      // The copy belongs to this JVM.
      U.putReference(copy, link.localOffset, null);
    }
    Reference.reachabilityFence(mirror);
  }
}
