package scifs.jvm.runtime.type;

import jdk.internal.vm.annotation.ForceInline;
import scifs.jvm.runtime.object.SharedObject;

/**
 * The mirror of the static fields of one of the application's classes, which are one object in the
 * heap. Their values in this JVM are in the class itself.
 */
public final class StaticFields extends SharedObject {
  /** Null until this JVM uses the fields. */
  public Class<?> owner;

  public Layout layout;

  /** Decides which JVM runs the class's initializer. */
  public ClassPool.Entry entry;

  public StaticFields() {}

  /** Returns the object relative to which {@code Unsafe} finds the fields of a mirror. */
  @ForceInline
  public static Object baseOf(Object mirror) {
    return mirror instanceof StaticFields statics ? statics.owner : mirror;
  }
}
