package scifs.jvm.runtime.type;

import jdk.internal.vm.annotation.ForceInline;
import scifs.jvm.runtime.object.SharedObject;

/** The static fields of one of the application's classes, which are in one shared object. */
public final class StaticFields {
  public final Layout layout;

  /** Decides which JVM runs the class's initializer. */
  public final ClassPool.Entry entry;

  /** The mirror keeps the fields alive. */
  private final SharedObject mirror;

  public StaticFields(Layout layout, ClassPool.Entry entry, SharedObject mirror) {
    this.layout = layout;
    this.entry = entry;
    this.mirror = mirror;
  }

  @ForceInline
  public long address() {
    return mirror.$scifs$address;
  }
}
