package scifs.jvm.runtime.barrier;

import jdk.internal.vm.annotation.ForceInline;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.heap.Lane;
import scifs.jvm.runtime.mirror.Mirrors;
import scifs.jvm.runtime.object.SharedObject;
import scifs.jvm.runtime.type.Allocator;
import scifs.jvm.runtime.type.ClassPool;
import scifs.jvm.runtime.type.Layout;
import scifs.jvm.runtime.type.Shape;
import scifs.jvm.runtime.type.StaticFields;

/** Locates the static fields of the application's classes, and initializes each class once. */
public final class Statics {
  private Statics() {}

  /** Only the thread that initializes the class can find it without its statics. */
  private static StaticFields of(Class<?> owner) {
    Shape shape = Shape.of(owner);
    if (shape.statics == null) {
      shape.statics = attach(shape);
    }
    return shape.statics;
  }

  /** Finds the job's static fields of a class, or creates them. */
  private static StaticFields attach(Shape shape) {
    Layout layout = shape.computeStaticLayout();
    String name = shape.type.getName();
    ClassPool.Entry entry = ClassPool.installed().entryOf(shape.type);
    Object mirror = entry.statics(null);
    if (mirror == null) {
      // Another JVM may do the same meanwhile, in which case the entry returns its object.
      mirror = entry.statics(allocate(layout, name));
    }
    return new StaticFields(layout, entry, (SharedObject) mirror);
  }

  private static SharedObject allocate(Layout layout, String name) {
    SharedObject mirror = new SharedObject();
    Heap.retrying(
        () -> {
          long address = Allocator.statics(layout, name);
          Mirrors.add(Lane.current(), address, mirror);
          mirror.$scifs$address = address;
          return address;
        });
    return mirror;
  }

  /** The known address is zero while a superclass is being initialized. */
  @ForceInline
  public static long address(long known, Class<?> owner) {
    return known != 0 ? known : of(owner).address();
  }

  /** Returns whether this JVM runs the class's initializer. If not, that has completed. */
  public static boolean claim(Class<?> owner) {
    return of(owner).entry.claim();
  }

  public static void complete(Class<?> owner) {
    of(owner).entry.complete(true);
  }

  public static void fail(Class<?> owner) {
    of(owner).entry.complete(false);
  }

  /** Returns the address of the field that {@code Unsafe} knows by this offset, or zero. */
  static long locate(Class<?> owner, long offset) {
    Shape shape = Shape.find(owner);
    StaticFields statics = shape == null ? null : shape.statics;
    return statics == null ? 0 : statics.layout.locate(statics.address(), offset);
  }
}
