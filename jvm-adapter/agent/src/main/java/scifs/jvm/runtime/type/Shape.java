package scifs.jvm.runtime.type;

import static scifs.jvm.runtime.heap.Heap.U;

import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Callable;
import jdk.internal.vm.annotation.DontInline;
import scifs.jvm.rewrite.Names;
import scifs.jvm.runtime.heap.Header;
import scifs.jvm.runtime.heap.ServiceThread;
import scifs.jvm.runtime.object.Jdk;
import scifs.jvm.runtime.object.SharedObject;

/**
 * What the runtime knows about a class. It is stored in a field that is injected into the class.
 */
public final class Shape {
  private static final long SHAPE = Jdk.offset(Class.class, Names.CLASS_SHAPE);

  /** From this size on, threads that write the first elements do not disturb the header's page. */
  private static final long LARGE_ARRAY_BYTES_MIN = 64 << 10;

  public final Class<?> type;

  /** For an array: the binary logarithm of an element's size in the shared heap. */
  public final int elementShift;

  public final boolean hasReferenceElements;

  /** For the class of a lambda: the JDK's object that generated it. */
  volatile Object lambdaFactory;

  /** For a hidden class of the application: what the job needs to define it again. */
  public volatile Object origin;

  /** For a generated class: a name that is the same in all JVMs, once it has been needed. */
  public String stableName;

  /** Set when the static fields are first used. */
  public volatile StaticFields statics;

  /** Set by {@code ClassKeys} when it is first needed. */
  volatile String key;

  /** The IDs of the heap's types for ordinary instances and for paged arrays, or zero. */
  int typeId;

  int pagedTypeId;
  int largeTypeId;

  /** Valid once the layout has been computed. */
  public Customization customization;

  public boolean isBound;

  /** The application's class implements {@code Runnable} or {@code Callable}. */
  public boolean isTask;

  Usage usage;

  // These belong to Finalizers.
  boolean hasFinalizer;
  boolean isFinalizerReported;

  /** The field that says which JVM owns an instance, or null if the class has none. */
  public Field link;

  private volatile Layout layout;

  /** Saves asking the JVM again. */
  private boolean isInitialized;

  private Shape(Class<?> type) {
    this.type = type;
    Class<?> component = type.getComponentType();
    hasReferenceElements = component != null && !component.isPrimitive();
    elementShift = component == null ? 0 : Jdk.sizeShift(type.getName().charAt(1));
  }

  public static Shape of(Class<?> type) {
    Shape shape = find(type);
    return shape != null ? shape : create(type);
  }

  @DontInline
  private static Shape create(Class<?> type) {
    // Of several threads that race, all must continue with the same shape.
    U.compareAndSetReference(type, SHAPE, null, new Shape(type));
    return (Shape) U.getReferenceVolatile(type, SHAPE);
  }

  /** Returns null if nothing has been recorded about the class. */
  public static Shape find(Class<?> type) {
    return (Shape) U.getReference(type, SHAPE);
  }

  /** Returns whether the initialization of the class has ended in this JVM. */
  public boolean isInitialized() {
    if (!isInitialized && !U.shouldBeInitialized(type)) {
      isInitialized = true;
    }
    return isInitialized;
  }

  /** Returns the instance fields. For a bound class, these are those of shareable superclasses. */
  public Layout layout() {
    Layout known = layout;
    return known != null ? known : computeLayout();
  }

  @DontInline
  private Layout computeLayout() {
    List<Field> fields = new ArrayList<>();
    Class<?> parent = type.getSuperclass();
    if (parent != null && type != SharedObject.class && !type.isArray()) {
      fields.addAll(List.of(of(parent).layout().fields));
      // The rewriter describes no fields of a class that keeps Object as its superclass.
      String declared = constant(Names.LAYOUT);
      // A service thread can own a shared lock or wait for one, so other JVMs must know it.
      isBound = declared == null && type != ServiceThread.class;
      if (declared != null) {
        fields.addAll(Field.parse(type, declared));
      }
    }
    for (Field field : fields) {
      if (field.name.equals(Names.LINK)) {
        link = field;
        isBound = of(parent).isBound || constant(Names.BOUND) != null;
      }
    }
    customization = Customization.of(type);
    Layout computed = new Layout(fields);
    usage = Usage.of(computed.fields);
    boolean isRunnable =
        Runnable.class.isAssignableFrom(type) || Callable.class.isAssignableFrom(type);
    isTask = isRunnable && usage != Usage.CONSTANT && type.getClassLoader() != null;
    // This volatile store also publishes the fields above.
    layout = computed;
    return computed;
  }

  /** Parses the layout of the static fields, which the class must share. */
  public Layout computeStaticLayout() {
    return new Layout(Field.parse(type, constant(Names.STATIC_LAYOUT)));
  }

  boolean isLargeArray(int length) {
    return ((long) length << elementShift) >= LARGE_ARRAY_BYTES_MIN;
  }

  /** Returns the offset of the first element in a paged array of this class. */
  public int pagedDataOffset(int length) {
    return isLargeArray(length) ? Header.LARGE_ARRAY_BYTES : Header.BYTES;
  }

  /** Returns a string that the rewriter has stored in the class, or null. */
  public String constant(String name) {
    // The JVM does not check this, and crashes when it searches such a class for a field.
    if (type.isArray() || type.isPrimitive()) {
      return null;
    }
    try {
      return (String) Jdk.get(type, type, name);
    } catch (InternalError noSuchField) {
      return null;
    }
  }

  /** Returns the fields of a mirror, or null for static ones that this JVM does not use yet. */
  public static Layout layoutOf(Object mirror) {
    return mirror instanceof StaticFields statics ? statics.layout : of(mirror.getClass()).layout();
  }
}
