package scifs.jvm.runtime.mirror;

import java.lang.ref.Reference;
import scifs.jvm.runtime.object.Cloner;
import scifs.jvm.runtime.object.SharedObject;
import scifs.jvm.runtime.symbol.BoundObjects;
import scifs.jvm.runtime.type.Field;
import scifs.jvm.runtime.type.Shape;

/** Clones a mirror by loading its fields from the shared heap. */
public final class MirrorCloner extends Cloner {
  public MirrorCloner() {}

  @Override
  protected void complete(Object original, Object copy) {
    SharedObject mirror = (SharedObject) original;
    BoundObjects.checkLocal(mirror);
    ((SharedObject) copy).$scifs$address = 0;
    for (Field field : Shape.of(mirror.getClass()).layout().fields) {
      // The JVM has cloned the copied fields, whose local values are valid.
      if (!field.isCopied) {
        Materializer.loadField(field, mirror.$scifs$address, copy);
      }
    }
    Reference.reachabilityFence(mirror);
  }
}
