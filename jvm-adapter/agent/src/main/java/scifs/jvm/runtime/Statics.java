package scifs.jvm.runtime;

import static scifs.jvm.runtime.Heap.U;

import jdk.internal.vm.annotation.ForceInline;
import scifs.jvm.rewrite.Names;

/** The static fields of one of the application's classes, which are in one shared object. */
public final class Statics {
  private final Layout layout;
  private final ClassPool.Entry entry;

  /** The mirror keeps the fields alive. */
  private final SharedObject mirror;

  private Statics(Shape shape, String declared) {
    layout = new Layout(Field.parse(shape.type, declared));
    String name = shape.type.getName();
    ClassPool.Entry pooled = ClassPool.find(shape.type);
    entry = pooled != null ? pooled : ClassPool.installed.enterPrivate(name);
    Object existing = entry.statics(null);
    mirror = (SharedObject) (existing != null ? existing : entry.statics(allocate(name)));
  }

  private SharedObject allocate(String name) {
    SharedObject fields = new SharedObject();
    Heap.retrying(
        () -> {
          int type = HeapType.define(HeapType.Kind.STATICS, layout, name);
          long address = Heap.check(Native.allocate(type, 0));
          Mirrors.add(address, fields);
          return fields.$scifs$address = address;
        });
    return fields;
  }

  /** Only the thread that initializes the class can find it without its statics. */
  static Statics of(Class<?> owner) {
    Shape shape = Shape.of(owner);
    if (shape.statics == null) {
      shape.statics = new Statics(shape, shape.constant(Names.STATIC_LAYOUT));
    }
    return shape.statics;
  }

  /** The known address is zero while a superclass is being initialized. */
  @ForceInline
  public static long address(long known, Class<?> owner) {
    return known != 0 ? known : of(owner).mirror.$scifs$address;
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
    Statics statics = shape == null ? null : shape.statics;
    return statics == null ? 0 : statics.layout.locate(statics.mirror.$scifs$address, offset);
  }

  Field fieldAt(long slot) {
    return layout.fieldAt(slot - mirror.$scifs$address);
  }

  /**
   * Returns this job's enum constant with the name of one that another job has created, or null if
   * the object is one of this job's constants.
   */
  static Object equivalentConstant(Shape shape, long address) {
    Class<?> parent = shape.type.getSuperclass();
    Statics statics = Shape.of(parent == Enum.class ? shape.type : parent).statics;
    Field nameField = shape.layout().fields[0];
    Object name = References.load(address + nameField.sharedOffset);
    for (Field field : statics == null ? new Field[0] : statics.layout.fields) {
      long slot = statics.mirror.$scifs$address + field.sharedOffset;
      if (field.isReference && field.name.equals(name) && U.getLong(slot) != address) {
        Object constant = References.load(slot);
        return shape.type.isInstance(constant) ? constant : null;
      }
    }
    return null;
  }
}
