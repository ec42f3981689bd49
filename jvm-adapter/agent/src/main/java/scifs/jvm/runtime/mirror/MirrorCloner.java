package scifs.jvm.runtime.mirror;

import static scifs.jvm.runtime.heap.Heap.U;

import java.lang.ref.Reference;
import scifs.jvm.runtime.object.Cloner;
import scifs.jvm.runtime.object.SharedObject;
import scifs.jvm.runtime.type.Field;
import scifs.jvm.runtime.type.Shape;

/** Clones a mirror by loading its fields from the shared heap. */
public final class MirrorCloner extends Cloner {
  public MirrorCloner() {}

  @Override
  protected void complete(Object original, Object copy) {
    SharedObject mirror = (SharedObject) original;
    ((SharedObject) copy).$scifs$address = 0;
    for (Field field : Shape.of(mirror.getClass()).layout().fields) {
      // The JVM has cloned the copied fields, whose local values are valid.
      if (!field.isCopied) {
        Materializer.loadField(field, mirror.$scifs$address, copy);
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
