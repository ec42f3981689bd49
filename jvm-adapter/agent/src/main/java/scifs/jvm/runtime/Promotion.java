package scifs.jvm.runtime;

import static scifs.jvm.runtime.Addresses.HASH;
import static scifs.jvm.runtime.Addresses.HEADER_BYTES;
import static scifs.jvm.runtime.Heap.U;

import java.lang.reflect.AccessibleObject;
import java.nio.charset.StandardCharsets;
import java.util.function.LongSupplier;
import scifs.jvm.runtime.HeapType.Kind;

/**
 * Moves an object and everything that it refers to into the shared heap. The local objects become
 * the mirrors, so existing references to them stay valid.
 *
 * <p>Objects with references are <em>pending</em> until all have been copied. If the heap fills up
 * first, they stay local.
 */
final class Promotion implements LongSupplier {
  private static final int PATH_STEPS_MAX = 12;

  /** A pending object. The list is also the queue of a breadth-first traversal. */
  private static final class Item {
    Object object;
    long address;
    long previousState;
    Item parent;

    /** The parent's field, or null for an element. */
    Field field;

    Item next;
  }

  private final Object root;
  private final Object holder;
  private final long slot;
  private Item first;
  private Item last;

  /** The place from which the object that is being visited was reached. */
  private Item parent;

  private Field field;

  private Promotion(Object root, Object holder, long slot) {
    this.root = root;
    this.holder = holder;
    this.slot = slot;
  }

  static long promote(Object object, Object holder, long slot) {
    return Heap.retrying(new Promotion(object, holder, slot));
  }

  @Override
  public long getAsLong() {
    first = last = parent = null;
    boolean isComplete = false;
    try {
      long address = visit(root);
      for (parent = first; parent != null; parent = parent.next) {
        copyState(parent.object, parent.address);
      }
      for (Item item = first; item != null; item = item.next) {
        Mirrors.add(item.address, item.object);
      }
      isComplete = true;
      return address;
    } finally {
      U.storeFence();
      for (Item item = first; item != null; item = item.next) {
        settle(item, isComplete);
      }
    }
  }

  private long visit(Object object) {
    long address = object == null ? 0 : Math.abs(Addresses.find(object));
    if (address != 0 || object == null) {
      return address;
    }
    if (object instanceof String string) {
      return shareString(string);
    }
    Shape shape = Shape.of(object.getClass());
    shape.layout();
    String symbol = Symbols.describe(object, shape);
    if (symbol != null) {
      byte[] name = symbol.getBytes(StandardCharsets.UTF_8);
      return list(object, symbol, Heap.check(Native.intern(HeapType.ofBytes(Kind.SYMBOL), name)));
    } else if (shape.isBound) {
      byte[] stub = BoundObjects.describe(shape.type, path()).getBytes(StandardCharsets.UTF_8);
      address = allocateBytes(Kind.STUB, stub);
      U.putInt(address + HASH, System.identityHashCode(object));
      Referents.retain(object);
      return list(object, null, address);
    }
    return object instanceof SharedObject s ? visitInstance(s, shape) : visitMarked(object, shape);
  }

  private static long list(Object object, String symbol, long address) {
    if (object instanceof AccessibleObject member) {
      Members.storeAccessibility(member, address);
    }
    Identities.list(object, symbol).address = address;
    Object mirror = Mirrors.find(address);
    if (mirror == null) {
      Mirrors.add(address, object);
    } else {
      // An equivalent object is the mirror. It keeps the address valid for this one too.
      Referents.retain(mirror);
    }
    return address;
  }

  private static long allocateBytes(Kind kind, byte[] bytes) {
    long address = Heap.check(Native.allocate(HeapType.ofBytes(kind), bytes.length));
    U.copyMemory(bytes, Elements.BASE, null, address + HEADER_BYTES, bytes.length);
    return address;
  }

  private static long shareString(String string) {
    byte[] bytes = Strings.bytesOf(string);
    boolean isLatin1 = bytes.length == string.length();
    SharedObject shared = (SharedObject) (Object) string;
    long address;
    if (Strings.isInterned(string)) {
      Kind kind = isLatin1 ? Kind.INTERNED_LATIN1 : Kind.INTERNED_UTF16;
      address = Heap.check(Native.intern(HeapType.ofBytes(kind), bytes));
    } else {
      address = allocateBytes(isLatin1 ? Kind.LATIN1 : Kind.UTF16, bytes);
      shareIdentity(string, address);
    }
    Mirrors.add(address, string);
    U.storeFence();
    shared.$scifs$address = address;
    return address;
  }

  private long visitInstance(SharedObject object, Shape shape) {
    if (shape.customization != null) {
      shape.customization.beforePromotion(object);
    }
    long address = Heap.check(Native.allocate(HeapType.ofInstance(shape), 0));
    enqueue(object, address).previousState = object.$scifs$address;
    object.$scifs$address = -address;
    return address;
  }

  /** Visits an array or a plain object. */
  private long visitMarked(Object object, Shape shape) {
    boolean isArray = shape.type.isArray();
    int length = isArray ? java.lang.reflect.Array.getLength(object) : 0;
    long address =
        isArray
            ? Elements.allocate(shape, length)
            : Heap.check(Native.allocate(HeapType.ofInstance(shape), 0));
    long data = address + Elements.dataOffset(shape, length);
    if (isArray) {
      enqueue(object, address);
    }
    if (!Marks.setData(object, data, isArray)) {
      U.putInt(address + HASH, System.identityHashCode(object));
      Identities.Entry entry = Identities.list(object, null);
      entry.isShared = true;
      entry.address = isArray ? -address : address;
      Monitors.adopt(object, address);
    }
    if (!isArray) {
      Mirrors.add(address, object);
    }
    return address;
  }

  private Item enqueue(Object object, long address) {
    Item item = new Item();
    item.object = object;
    item.address = address;
    item.parent = parent;
    item.field = field;
    last = last == null ? (first = item) : (last.next = item);
    return item;
  }

  private void copyState(Object object, long address) {
    Shape shape = Shape.of(object.getClass());
    field = null;
    if (object instanceof Object[] elements) {
      long data = address + Elements.dataOffset(shape, elements.length);
      for (int i = 0; i < elements.length; i++) {
        if (elements[i] != null) {
          U.putLong(data + 8L * i, visit(elements[i]));
        }
      }
    } else if (shape.type.isArray()) {
      int length = java.lang.reflect.Array.getLength(object);
      long data = address + Elements.dataOffset(shape, length);
      Elements.copyUnlessZero(object, data, (long) length << shape.elementShift);
    }
    for (Field declared : shape.layout().fields) {
      if (declared.isReference) {
        field = declared;
        Object value = U.getReference(object, declared.localOffset);
        U.putLong(address + declared.sharedOffset, visit(value));
      } else {
        declared.store(object, address);
      }
    }
  }

  private static void settle(Item item, boolean isShared) {
    if (item.object instanceof SharedObject object) {
      if (isShared) {
        shareIdentity(object, item.address);
      }
      if (isShared && item.previousState == Addresses.OBSERVED) {
        Referents.retain(object);
      }
      U.storeFence();
      object.$scifs$address = isShared ? item.address : item.previousState;
      return;
    }
    if (!Marks.isPending(Marks.ofArray(item.object))) {
      Identities.find(item.object).address = isShared ? item.address : 0;
    }
    Marks.settle(item.object, isShared);
  }

  /** Carries over the object's identity hash, and its monitor if this thread holds it. */
  private static void shareIdentity(Object object, long address) {
    int hash = Marks.mix(address);
    if (!Marks.setHash(object, hash)) {
      hash = System.identityHashCode(object);
      Monitors.adopt(object, address);
    }
    U.putInt(address + HASH, hash);
  }

  /** Drops the references that a mirror has cached, or had when it was promoted. */
  static void clearStaleReferences(Object mirror) {
    if (!Addresses.isShared(mirror)) {
      return;
    }
    if (mirror instanceof Object[] elements) {
      for (int i = 0; i < elements.length; i++) {
        elements[i] = null;
      }
    } else if (mirror instanceof SharedObject) {
      for (Field declared : Shape.of(mirror.getClass()).layout().fields) {
        if (declared.isReference && !declared.isCopied) {
          U.putReference(mirror, declared.localOffset, null);
        }
      }
    }
  }

  /** Describes how the object that is being visited became shared, innermost step first. */
  private String path() {
    StringBuilder path = new StringBuilder();
    Field via = field;
    Item item = parent;
    for (int steps = 0; item != null && steps < PATH_STEPS_MAX; steps++) {
      path.append(steps == 0 ? "" : ", in ").append(step(item.object.getClass(), via));
      via = item.field;
      item = item.parent;
    }
    String origin = null;
    if (item == null && holder instanceof SharedObject s) {
      origin = step(s.getClass(), Field.at(s, slot));
    } else if (item == null && holder instanceof Class) {
      origin = "the static field " + Field.at(holder, slot);
    } else if (item == null && holder != null) {
      origin = step(holder.getClass(), null);
    }
    return origin == null ? path.toString() : path + (path.length() == 0 ? "" : ", in ") + origin;
  }

  private static String step(Class<?> type, Field via) {
    if (via == null) {
      return "an element of " + type.getTypeName();
    }
    return via.owner == type ? via.toString() : via + " of " + type.getName();
  }
}
