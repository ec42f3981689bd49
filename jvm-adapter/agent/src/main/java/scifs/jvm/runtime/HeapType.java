package scifs.jvm.runtime;

import static scifs.jvm.runtime.Addresses.HEADER_BYTES;
import static scifs.jvm.runtime.Heap.U;

import java.util.Arrays;

/**
 * An entry of the heap's type table. Its name, {@code java KIND FINGERPRINT CLASS}, tells any JVM
 * how to create a mirror. Defining a type requires {@link Heap#LOCK}.
 */
final class HeapType {
  enum Kind {
    INSTANCE,
    ARRAY,
    LARGE_ARRAY,
    /** The static fields of a class. */
    STATICS,
    // The remaining kinds are immutable arrays of bytes.
    LATIN1,
    UTF16,
    INTERNED_LATIN1,
    INTERNED_UTF16,
    /** A name for an object of which each JVM has its own; see {@link Symbols}. */
    SYMBOL,
    /** The description of an object that is bound to a JVM. */
    STUB
  }

  private static final int HEAP_HEADER_BYTES = 16;
  private static final int[] BYTE_TYPE_IDS = new int[Kind.values().length];
  private static volatile HeapType[] byId = new HeapType[256];

  final Kind kind;

  /** Null unless the kind is an instance or an array. */
  final Shape shape;

  /** A mirror can be created without creating others or running any code. */
  final boolean isSimple;

  private HeapType(Kind kind, Shape shape) {
    this.kind = kind;
    this.shape = shape;
    boolean isPlain = shape != null && !Enum.class.isAssignableFrom(shape.type);
    for (Field field : isPlain ? shape.layout().fields : new Field[0]) {
      isPlain &= !(field.isCopied && field.isReference);
    }
    isSimple =
        shape != null
            ? isPlain && shape.customization == null
            : kind != Kind.SYMBOL && kind != Kind.STUB;
  }

  static int ofInstance(Shape shape) {
    if (shape.typeId == 0) {
      shape.typeId = define(Kind.INSTANCE, shape.layout(), ClassKeys.of(shape.type));
    }
    return shape.typeId;
  }

  static int define(Kind kind, Layout layout, String key) {
    int[] references = new int[layout.fields.length];
    int count = 0;
    for (Field field : layout.fields) {
      if (field.isReference) {
        references[count++] = field.sharedOffset - HEAP_HEADER_BYTES;
      }
    }
    Arrays.sort(references, 0, count);
    return define(kind, layout.fingerprint, key, layout.bytes, Arrays.copyOf(references, count), 0);
  }

  static int ofArray(Shape shape, boolean isLarge) {
    int id = isLarge ? shape.largeTypeId : shape.typeId;
    if (id == 0) {
      Kind kind = isLarge ? Kind.LARGE_ARRAY : Kind.ARRAY;
      int start = isLarge ? Addresses.PAGE_BYTES : HEADER_BYTES;
      int elementBytes = shape.hasReferenceElements ? -1 : 1 << shape.elementShift;
      id = define(kind, 0, ClassKeys.of(shape.type), start, new int[0], elementBytes);
      if (isLarge) {
        shape.largeTypeId = id;
      } else {
        shape.typeId = id;
      }
    }
    return id;
  }

  static int ofBytes(Kind kind) {
    if (BYTE_TYPE_IDS[kind.ordinal()] == 0) {
      BYTE_TYPE_IDS[kind.ordinal()] = define(kind, 0, "", HEADER_BYTES, new int[0], 1);
    }
    return BYTE_TYPE_IDS[kind.ordinal()];
  }

  private static int define(
      Kind kind, int fingerprint, String key, int bytes, int[] references, int elementBytes) {
    String name = "java " + kind + " " + Integer.toHexString(fingerprint) + " " + key;
    boolean isImmutable = kind.compareTo(Kind.LATIN1) >= 0;
    return (int)
        Heap.check(
            Native.defineType(
                name, bytes - HEAP_HEADER_BYTES, references, elementBytes, isImmutable));
  }

  /** Returns the type of a live object, or null if it has not been resolved yet. */
  static HeapType cached(long address) {
    HeapType[] types = byId;
    int id = U.getInt(address);
    return id < types.length ? types[id] : null;
  }

  /** Returns the type of a pinned object, after loading and initializing its class. */
  static HeapType resolve(long address) {
    HeapType type = cached(address);
    if (type != null) {
      return type;
    }
    String[] words = Native.typeName(address).split(" ", 4);
    if (words.length != 4 || !words[0].equals("java")) {
      throw new LinkageError("the shared heap has an object that no Java program created");
    }
    Kind kind = Kind.SYMBOL;
    for (Kind candidate : Kind.values()) {
      kind = candidate.name().equals(words[1]) ? candidate : kind;
    }
    Shape shape =
        kind.compareTo(Kind.LARGE_ARRAY) <= 0 ? Shape.of(ClassKeys.resolve(words[3])) : null;
    if (kind == Kind.INSTANCE) {
      if (Integer.parseUnsignedInt(words[2], 16) != shape.layout().fingerprint || shape.isBound) {
        throw new IncompatibleClassChangeError(
            "a shared instance of "
                + shape.type.getName()
                + " has other fields than the class in "
                + Heap.jvmName()
                + "; use the same classes and the same JDK everywhere");
      }
      U.ensureClassInitialized(shape.type);
    }
    type = new HeapType(kind, shape);
    // If this thread is still initializing the class, others must wait for it outside the lock.
    if (kind != Kind.INSTANCE || !U.shouldBeInitialized(shape.type)) {
      remember(U.getInt(address), type);
    }
    return type;
  }

  private static synchronized void remember(int id, HeapType type) {
    HeapType[] types = id < byId.length ? byId : Arrays.copyOf(byId, id * 2);
    types[id] = type;
    byId = types;
  }
}
