package scifs.jvm.runtime;

import static scifs.jvm.runtime.Addresses.HASH;
import static scifs.jvm.runtime.Addresses.HEADER_BYTES;
import static scifs.jvm.runtime.Heap.U;

import java.lang.ref.Reference;
import java.lang.reflect.AccessibleObject;
import java.lang.reflect.Array;
import java.nio.charset.StandardCharsets;
import jdk.internal.vm.annotation.DontInline;
import scifs.jvm.runtime.HeapType.Kind;

/** Creates the mirrors of shared objects that this JVM has not seen, or has discarded. */
final class Materializer {
  private static final int BODY_LENGTH_MAX = 32;
  private static final int CACHED_LENGTH_MAX = 1 << 16;

  private Materializer() {}

  /** Returns the mirror of the object that a field or an element refers to. */
  @DontInline
  static Object load(long slot) {
    long address = U.getLongVolatile(null, slot);
    if (address != 0) {
      // Take the page fault before the lock. The heap stays mapped even if the object is dead.
      U.getIntVolatile(null, address);
    }
    synchronized (Heap.LOCK) {
      address = U.getLongVolatile(null, slot);
      if (address == 0) {
        return null;
      }
      Mirrors.relievePressure();
      Object mirror = Mirrors.find(address);
      if (mirror != null) {
        return mirror;
      }
      HeapType type = HeapType.cached(address);
      if (type != null && type.isSimple) {
        return install(address, type, create(address, type));
      }
      Collector.PINNED.add(address);
      Collector.log(address);
    }
    return materializePinned(address);
  }

  /** Returns the mirror of an object, which may run any code, and unpins the object. */
  static Object materializePinned(long address) {
    try {
      HeapType type = HeapType.resolve(address);
      Object created = create(address, type);
      synchronized (Heap.LOCK) {
        Object mirror = Mirrors.find(address);
        return mirror != null ? mirror : install(address, type, created);
      }
    } finally {
      synchronized (Heap.LOCK) {
        Collector.PINNED.remove(address);
      }
    }
  }

  private static Object create(long address, HeapType type) {
    Kind kind = type.kind;
    if (kind == Kind.INSTANCE) {
      return createInstance(address, type.shape);
    } else if (kind == Kind.ARRAY || kind == Kind.LARGE_ARRAY) {
      // A body caches references, and makes the length available without a barrier.
      int length = Addresses.lengthAt(address);
      boolean hasBody =
          length <= (type.shape.hasReferenceElements ? CACHED_LENGTH_MAX : BODY_LENGTH_MAX);
      return Array.newInstance(type.shape.type.getComponentType(), hasBody ? length : 0);
    } else if (kind == Kind.STATICS) {
      return new SharedObject();
    }
    byte[] bytes = new byte[Addresses.lengthAt(address)];
    U.copyMemory(null, address + HEADER_BYTES, bytes, Elements.BASE, bytes.length);
    if (kind == Kind.SYMBOL || kind == Kind.STUB) {
      String text = new String(bytes, StandardCharsets.UTF_8);
      return kind == Kind.SYMBOL
          ? Symbols.resolve(text)
          : BoundObjects.createForeign(text, U.getInt(address + HASH));
    }
    String string = Strings.fromBytes(bytes, kind == Kind.LATIN1 || kind == Kind.INTERNED_LATIN1);
    return kind == Kind.LATIN1 || kind == Kind.UTF16 ? string : string.intern();
  }

  private static Object createInstance(long address, Shape shape) {
    if (Enum.class.isAssignableFrom(shape.type)) {
      Object constant = Statics.equivalentConstant(shape, address);
      if (constant != null) {
        return constant;
      }
    }
    Object mirror = allocate(shape.type);
    for (Field field : shape.layout().fields) {
      if (field.isCopied) {
        field.load(address, mirror);
      }
    }
    if (shape.customization != null) {
      shape.customization.afterMaterialization(mirror);
    }
    return mirror;
  }

  static Object allocate(Class<?> type) {
    try {
      return U.allocateInstance(type);
    } catch (InstantiationException e) {
      throw new InstantiationError(type.getName());
    }
  }

  /** Makes an object the mirror of an address. Requires {@link Heap#LOCK}. */
  private static Object install(long address, HeapType type, Object mirror) {
    int hash = U.getInt(address + HASH);
    if (Addresses.find(mirror) != 0) {
      // It is also the mirror of an equivalent object.
      Mirrors.add(address, mirror);
      return mirror;
    }
    if (type.kind == Kind.SYMBOL || type.kind == Kind.STUB) {
      if (mirror instanceof AccessibleObject member) {
        Members.loadAccessibility(member, address);
      }
      Identities.list(mirror, null).address = address;
    } else if (mirror instanceof SharedObject object) {
      Marks.setHash(object, hash);
      if (type.kind == Kind.INSTANCE) {
        FinalFields.initialize(object, type.shape, address);
      }
      if (object.$scifs$address == Addresses.OBSERVED) {
        Referents.retain(object);
      }
      object.$scifs$address = address;
    } else if (hash == 0) {
      int offset = type.kind == Kind.LARGE_ARRAY ? Addresses.PAGE_BYTES : HEADER_BYTES;
      Marks.setData(mirror, address + offset, false);
    } else {
      Marks.setHash(mirror, hash);
      Identities.Entry entry = Identities.list(mirror, null);
      entry.isShared = true;
      entry.address = address;
      if (type.kind != Kind.INSTANCE) {
        Marks.settle(mirror, true);
      }
    }
    Mirrors.add(address, mirror);
    return mirror;
  }

  /** Completes the clone of a shared object. */
  static void copyFields(SharedObject original, SharedObject copy) {
    for (Field field : Shape.of(original.getClass()).layout().fields) {
      if (!field.isCopied) {
        field.load(original.$scifs$address, copy);
      }
    }
    Reference.reachabilityFence(original);
  }
}
