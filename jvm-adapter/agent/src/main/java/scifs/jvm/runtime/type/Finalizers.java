package scifs.jvm.runtime.type;

import scifs.jvm.runtime.Native;
import scifs.jvm.runtime.object.Jdk;

/** Tells the user of each class of the application whose finalizer will not run. */
public final class Finalizers {
  private Finalizers() {}

  /** Notes that the JVM has registered a new object for finalization. */
  public static void onRegistered(Object object) {
    Shape.of(object.getClass()).hasFinalizer = true;
  }

  /** Follows the decision to keep an object for good. Requires the heap's lock. */
  public static void onRetained(Object object) {
    Shape shape = Shape.of(object.getClass());
    if (shape.hasFinalizer && !shape.isFinalizerReported && !Jdk.contains(shape.type.getModule())) {
      shape.isFinalizerReported = true;
      Native.warn(
          "scifs: an instance of "
              + shape.type.getName()
              + " is reachable from a static field or a shared object, so it will never be"
              + " finalized or freed; close it explicitly, or use a Cleaner instead of finalize");
    }
  }
}
