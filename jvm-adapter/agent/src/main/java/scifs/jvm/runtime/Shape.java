package scifs.jvm.runtime;

import static scifs.jvm.runtime.Heap.U;

import java.util.ArrayList;
import java.util.List;
import scifs.jvm.rewrite.Names;

/**
 * What the runtime knows about a class. It is stored in a field that is injected into the class.
 */
final class Shape {
  private static final long SHAPE = Jdk.offset(Class.class, Names.CLASS_SHAPE);

  final Class<?> type;

  /** For an array: the binary logarithm of an element's size in the shared heap. */
  final int elementShift;

  final boolean hasReferenceElements;

  /** For the class of a lambda: the JDK's object that generated it. */
  volatile Object lambdaFactory;

  /** Set when the static fields are first used. */
  volatile Statics statics;

  volatile String key;

  /** The IDs of the heap's types for ordinary instances and for large arrays, or zero. */
  int typeId;

  int largeTypeId;

  /** Valid once the layout has been computed. */
  Customization customization;

  boolean isBound;
  private volatile Layout layout;

  private Shape(Class<?> type) {
    this.type = type;
    Class<?> component = type.getComponentType();
    hasReferenceElements = component != null && !component.isPrimitive();
    elementShift = component == null ? 0 : Field.shift(type.getName().charAt(1));
  }

  static Shape of(Class<?> type) {
    Shape shape = find(type);
    if (shape == null) {
      U.compareAndSetReference(type, SHAPE, null, new Shape(type));
      shape = (Shape) U.getReferenceVolatile(type, SHAPE);
    }
    return shape;
  }

  /** Returns null if nothing has been recorded about the class. */
  static Shape find(Class<?> type) {
    return (Shape) U.getReference(type, SHAPE);
  }

  /** Returns the instance fields. For a bound class, these are those of shareable superclasses. */
  Layout layout() {
    Layout known = layout;
    return known != null ? known : computeLayout();
  }

  private Layout computeLayout() {
    List<Field> fields = new ArrayList<>();
    Class<?> parent = type.getSuperclass();
    if (parent != null && type != SharedObject.class && !type.isArray()) {
      fields.addAll(List.of(of(parent).layout().fields));
      String declared = constant(Names.LAYOUT);
      isBound = declared == null;
      if (declared != null) {
        fields.addAll(Field.parse(type, declared));
      }
    }
    customization = Customization.of(type);
    return layout = new Layout(fields);
  }

  /** Returns a string that the rewriter has stored in the class, or null. */
  String constant(String name) {
    try {
      return (String) Jdk.get(type, type, name);
    } catch (InternalError noSuchField) {
      return null;
    }
  }
}
