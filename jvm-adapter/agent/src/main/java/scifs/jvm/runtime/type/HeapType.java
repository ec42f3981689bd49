package scifs.jvm.runtime.type;

import static scifs.jvm.runtime.heap.Heap.U;

import java.util.Arrays;
import jdk.internal.vm.annotation.DontInline;
import scifs.jvm.runtime.Native;
import scifs.jvm.runtime.heap.Header;
import scifs.jvm.runtime.heap.Heap;

/**
 * An entry of the heap's type table. Its name, {@code java KIND FINGERPRINT CLASS}, tells any JVM
 * how to create a mirror. Types are defined within {@link Heap#retrying}.
 *
 * <p>Its description is for {@code scifs hot} and {@code --profile}, which parse it in the
 * launcher's {@code naming/class.rs}. It has a line with the name of the class, and a line {@code
 * OFFSET BYTES NAME} for each field.
 */
public final class HeapType {
  public enum Kind {
    INSTANCE,
    /** An array of which each mirror has the elements. */
    ARRAY,
    /** An array of primitive values that only the heap has. Its mirrors are empty. */
    PAGED_ARRAY,
    /** A paged array whose elements start on a page of their own. */
    LARGE_ARRAY,
    /** The static fields of a class. */
    STATICS,
    /** A reference to the call that creates an object again in another JVM. */
    RECIPE,
    // The remaining kinds are immutable arrays of bytes.
    LATIN1,
    UTF16,
    INTERNED_LATIN1,
    INTERNED_UTF16,
    /** A name for an object of which each JVM has its own. */
    SYMBOL,
    /** The description of an object that only one JVM can use. */
    STUB,
    /** Stands for an array that has no address yet. Its stamp names the JVM that has the array. */
    VOUCHER,
    /** Raw memory. It counts as immutable only so that its pages are strictly coherent. */
    MEMORY,
    /** The heap's one log of changes, which is like raw memory. */
    CHANGE_LOG;

    public boolean isArray() {
      return this == ARRAY || this == PAGED_ARRAY || this == LARGE_ARRAY;
    }

    /** Returns whether the heap has only a description that stands for the object. */
    public boolean isPlaceholder() {
      return this == RECIPE || this == SYMBOL || this == STUB;
    }
  }

  /** The part of the header that belongs to the heap, whose sizes and offsets exclude it. */
  private static final int HEAP_HEADER_BYTES = 16;

  /** The length of an object is an int, which in these units exceeds the size of any heap. */
  static final int MEMORY_UNIT_BYTES = 1024;

  /** Stands for references in place of an element size. */
  private static final int REFERENCE_ELEMENTS = -1;

  private static final int[] BYTE_TYPE_IDS = new int[Kind.values().length];
  private static int recipeTypeId;
  private static boolean tracesReferents;
  private static volatile HeapType[] byId = new HeapType[256];

  public final Kind kind;

  /** Null unless the kind is an instance or an array. */
  public final Shape shape;

  /** A mirror can be created without creating others or running any code. */
  public final boolean isSimple;

  private HeapType(Kind kind, Shape shape) {
    this.kind = kind;
    this.shape = shape;
    isSimple = shape == null ? !kind.isPlaceholder() : isSimple(shape);
  }

  private static boolean isSimple(Shape shape) {
    // The mirror of an enum constant may be an existing constant, which is found by its name.
    if (Enum.class.isAssignableFrom(shape.type)) {
      return false;
    }
    for (Field field : shape.layout().fields) {
      if (field.isCopied && field.isReference) {
        return false;
      }
    }
    return shape.customization == null;
  }

  /**
   * Makes shared reference objects keep their referents alive, because the JVM that would clear
   * them may exit first. No object may have been shared yet.
   */
  public static void traceReferents() {
    tracesReferents = true;
  }

  static int ofInstance(Shape shape) {
    if (shape.typeId == 0) {
      shape.typeId = defineInstance(shape);
    }
    return shape.typeId;
  }

  @DontInline
  private static int defineInstance(Shape shape) {
    return define(Kind.INSTANCE, shape.layout(), ClassKeys.of(shape.type), shape.type.getName());
  }

  static int ofStatics(Layout layout, String className) {
    return define(Kind.STATICS, layout, className, className);
  }

  /** Returns whether an object that this JVM has allocated is a recipe. */
  public static boolean isRecipe(long address) {
    return U.getInt(address) == recipeTypeId;
  }

  static int ofRecipe() {
    if (recipeTypeId == 0) {
      int[] references = {Header.BYTES - HEAP_HEADER_BYTES};
      recipeTypeId = define(Kind.RECIPE, 0, "", "", Header.BYTES + Long.BYTES, references, 0, true);
    }
    return recipeTypeId;
  }

  static int ofArray(Shape shape) {
    if (shape.typeId == 0) {
      shape.typeId = defineArray(Kind.ARRAY, shape, Header.BYTES);
    }
    return shape.typeId;
  }

  static int ofPagedArray(Shape shape, int length) {
    if (shape.isLargeArray(length)) {
      if (shape.largeTypeId == 0) {
        shape.largeTypeId = defineArray(Kind.LARGE_ARRAY, shape, Header.LARGE_ARRAY_BYTES);
      }
      return shape.largeTypeId;
    }
    if (shape.pagedTypeId == 0) {
      shape.pagedTypeId = defineArray(Kind.PAGED_ARRAY, shape, Header.BYTES);
    }
    return shape.pagedTypeId;
  }

  static int ofBytes(Kind kind) {
    if (BYTE_TYPE_IDS[kind.ordinal()] == 0) {
      BYTE_TYPE_IDS[kind.ordinal()] = define(kind, 0, "", "", Header.BYTES, new int[0], 1, true);
    }
    return BYTE_TYPE_IDS[kind.ordinal()];
  }

  static int ofMemory(Kind kind) {
    int index = kind.ordinal();
    if (BYTE_TYPE_IDS[index] == 0) {
      BYTE_TYPE_IDS[index] =
          define(kind, 0, "", "", Header.BYTES, new int[0], MEMORY_UNIT_BYTES, true);
    }
    return BYTE_TYPE_IDS[index];
  }

  private static int define(Kind kind, Layout layout, String key, String className) {
    StringBuilder description = new StringBuilder(className);
    int[] references = new int[layout.fields.length];
    int count = 0;
    for (Field field : layout.fields) {
      description.append('\n').append(field.sharedOffset).append(' ').append(field.bytes);
      description.append(' ').append(field.name);
      if (field.isReference && (!field.isReferent || tracesReferents)) {
        references[count++] = field.sharedOffset - HEAP_HEADER_BYTES;
      }
    }
    Arrays.sort(references, 0, count);
    references = Arrays.copyOf(references, count);
    boolean isImmutable = Usage.of(layout.fields) == Usage.CONSTANT;
    return define(
        kind,
        layout.fingerprint,
        key,
        description.toString(),
        layout.bytes,
        references,
        0,
        isImmutable);
  }

  @DontInline
  private static int defineArray(Kind kind, Shape shape, int dataOffset) {
    int elementBytes = shape.hasReferenceElements ? REFERENCE_ELEMENTS : 1 << shape.elementShift;
    String key = ClassKeys.of(shape.type);
    return define(
        kind, 0, key, shape.type.getTypeName(), dataOffset, new int[0], elementBytes, false);
  }

  @DontInline
  private static int define(
      Kind kind,
      int fingerprint,
      String key,
      String description,
      int bytes,
      int[] references,
      int elementBytes,
      boolean isImmutable) {
    String name = "java " + kind + " " + Integer.toHexString(fingerprint) + " " + key;
    int size = bytes - HEAP_HEADER_BYTES;
    int id = Native.defineType(name, description, size, references, elementBytes, isImmutable);
    return (int) Heap.check(id);
  }

  /** Returns the type of a live object, or null if it has not been resolved yet. */
  public static HeapType cached(long address) {
    HeapType[] types = byId;
    int id = U.getInt(address);
    return id < types.length ? types[id] : null;
  }

  /** Returns the type of a pinned object, after loading its class. */
  public static HeapType resolve(long address) {
    HeapType known = cached(address);
    if (known != null) {
      return known;
    }
    String[] words = Native.typeName(address).split(" ", 4);
    if (words.length != 4 || !words[0].equals("java")) {
      throw new LinkageError("the shared heap has an object that no Java program created");
    }
    Kind kind = parseKind(words[1]);
    Shape shape = null;
    if (kind == Kind.INSTANCE || kind.isArray()) {
      shape = Shape.of(ClassKeys.resolve(words[3]));
    }
    if (kind == Kind.INSTANCE) {
      checkCompatible(shape, Integer.parseUnsignedInt(words[2], 16));
    }
    HeapType type = new HeapType(kind, shape);
    // Until the class is initialized, its mirrors must be created outside the lock.
    if (kind != Kind.INSTANCE || !U.shouldBeInitialized(shape.type)) {
      remember(U.getInt(address), type);
    }
    return type;
  }

  /** Returns the key of the class in the name of a type, or else the kind. */
  public static String classIn(String name) {
    String[] words = name.split(" ", 4);
    return words.length == 4 && !words[3].isEmpty() ? words[3] : words[1];
  }

  private static Kind parseKind(String word) {
    for (Kind kind : Kind.values()) {
      if (kind.name().equals(word)) {
        return kind;
      }
    }
    return Kind.SYMBOL;
  }

  private static void checkCompatible(Shape shape, int fingerprint) {
    if (fingerprint != shape.layout().fingerprint) {
      throw new IncompatibleClassChangeError(
          "a shared instance of "
              + shape.type.getName()
              + " has other fields than the class in "
              + Heap.jvmName()
              + "; use the same classes and the same JDK everywhere");
    }
  }

  private static synchronized void remember(int id, HeapType type) {
    HeapType[] types = id < byId.length ? byId : Arrays.copyOf(byId, id * 2);
    types[id] = type;
    // The volatile store publishes the element, even if the array is the same.
    byId = types;
  }
}
