package scifs.jvm.runtime.mirror;

import static scifs.jvm.runtime.heap.Heap.U;

import java.lang.reflect.AccessibleObject;
import java.lang.reflect.Array;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.List;
import java.util.function.LongSupplier;
import jdk.internal.vm.annotation.DontInline;
import jdk.internal.vm.annotation.ForceInline;
import scifs.jvm.runtime.heap.Header;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.heap.Lane;
import scifs.jvm.runtime.monitor.SharedMonitors;
import scifs.jvm.runtime.object.Addresses;
import scifs.jvm.runtime.object.Identities;
import scifs.jvm.runtime.object.Jdk;
import scifs.jvm.runtime.object.Marks;
import scifs.jvm.runtime.object.SharedObject;
import scifs.jvm.runtime.object.States;
import scifs.jvm.runtime.object.Strings;
import scifs.jvm.runtime.symbol.Members;
import scifs.jvm.runtime.symbol.Recipes;
import scifs.jvm.runtime.symbol.Stubs;
import scifs.jvm.runtime.symbol.Symbols;
import scifs.jvm.runtime.type.Allocator;
import scifs.jvm.runtime.type.Field;
import scifs.jvm.runtime.type.HeapType.Kind;
import scifs.jvm.runtime.type.Shape;

/**
 * Moves an object and everything that it refers to into the shared heap. The local objects become
 * the mirrors, so existing references to them stay valid.
 *
 * <p>Objects with references are <em>pending</em> until all have been copied. If the heap fills up
 * first, they stay local. The same happens if two threads meet at an object, which they can only do
 * through the JDK's own state. One of them then starts again, and keeps all others out.
 */
public final class Promotion implements LongSupplier {
  private static final int PATH_STEPS_MAX = 12;

  /** A pending object. The list is also the queue of a breadth-first traversal. */
  private static final class Item {
    Object object;
    long address;
    long previousState;

    /** The {@link Allocator}'s group for the object and for what is first reached from it. */
    int group;

    /** What the heap gets in place of the object's state, or null. */
    Object[] recipe;

    Item parent;

    /** The parent's field, or null for an element. */
    Field field;

    Item next;
  }

  /** Serializes the promotion of objects whose address cannot be set in one step. */
  private static final Object LISTING = new Object();

  private final Lane lane = Lane.current();
  private final Object root;
  private final Object holder;
  private final long slot;
  private Item first;
  private Item last;

  // The place from which the object that is being visited was reached.
  private Item parent;
  private Field field;

  private Promotion(Object root, Object holder, long slot) {
    this.root = root;
    this.holder = holder;
    this.slot = slot;
  }

  /** Shares an object, so that another thread can be given it, and returns its address. */
  public static long share(Object object) {
    return share(object, null, 0);
  }

  /**
   * Returns the address by which a shared field refers to the object, promoting it if needed. The
   * holder and the slot serve only to explain why an object cannot be used elsewhere.
   */
  @ForceInline
  public static long share(Object object, Object holder, long slot) {
    if (object instanceof SharedObject s && s.$scifs$address > 0) {
      return s.$scifs$address;
    }
    return object == null ? 0 : shareSlowly(object, holder, slot);
  }

  @DontInline
  private static long shareSlowly(Object object, Object holder, long slot) {
    long address = Addresses.find(object);
    if (address > 0) {
      return address;
    }
    Mirrors.relievePressure();
    return Heap.retrying(new Promotion(object, holder, slot));
  }

  /** Makes one attempt. */
  @Override
  public long getAsLong() {
    first = null;
    last = null;
    parent = null;
    boolean isComplete = false;
    try {
      long address = visit(root);
      for (Item item = first; item != null; item = item.next) {
        parent = item;
        if (item.recipe != null) {
          field = null;
          U.putLong(item.address + Header.BYTES, visit(item.recipe));
        } else {
          copyState(item.object, item.address);
        }
      }
      for (Item item = first; item != null; item = item.next) {
        Mirrors.add(lane, item.address, item.object);
        Exports.add(item.address, item.object);
      }
      isComplete = true;
      return address;
    } finally {
      // A barrier that finds an object shared must also find its copy complete.
      U.storeFence();
      for (Item item = first; item != null; item = item.next) {
        settle(item, isComplete);
      }
    }
  }

  /** Returns the address of an object, which gets one if it has none. */
  @DontInline
  private long visit(Object object) {
    if (object == null) {
      return 0;
    }
    long known = Addresses.find(object);
    if (known != 0) {
      return revisit(object, known);
    }
    if (object instanceof String string) {
      return shareString(string);
    }
    Shape shape = Shape.of(object.getClass());
    // This determines whether the class is bound or customized.
    shape.layout();
    if (object instanceof SharedObject instance) {
      if (instance.$scifs$address == 0 && !Symbols.mayDescribe(object, shape)) {
        return visitInstance(instance, shape);
      }
    } else if (shape.type.isArray() && Marks.isBlank(Marks.ofArray(object))) {
      return visitArray(object, shape);
    }
    return visitUncommon(object, shape);
  }

  /** The address of a pending object is negated, and its header names the lane that has it. */
  private long revisit(Object object, long known) {
    if (known < 0 && U.getIntVolatile(null, -known + Header.WAITERS) != laneTag()) {
      throw Heap.conflict();
    }
    Exports.onPublished(object);
    return Math.abs(known);
  }

  /** Is negative, unlike the waiter that another thread's finished object may have there. */
  private int laneTag() {
    return -1 - lane.number;
  }

  @DontInline
  private long visitUncommon(Object object, Shape shape) {
    String symbol = Symbols.describe(object, shape);
    Object[] recipe = symbol == null ? Recipes.describe(object) : null;
    boolean isStub = shape.isBound && shape.link == null;
    if (symbol == null && recipe == null && !isStub && object instanceof SharedObject instance) {
      return visitInstance(instance, shape);
    }
    String stub = isStub && symbol == null ? Stubs.describe(shape.type, path()) : null;
    synchronized (LISTING) {
      long known = Addresses.find(object);
      if (known != 0) {
        return revisit(object, known);
      } else if (symbol != null) {
        long address = Allocator.intern(Kind.SYMBOL, symbol.getBytes(StandardCharsets.UTF_8));
        return list(object, symbol, address);
      } else if (recipe != null) {
        return visitRecipe(object, recipe);
      } else if (isStub) {
        return shareStub(object, stub);
      }
      return shape.type.isArray() ? visitArray(object, shape) : sharePlainObject(object, shape);
    }
  }

  /** Returns the group of the object that is being visited, unless that starts its own. */
  private int group() {
    return parent == null ? Allocator.ownGroup() : parent.group;
  }

  private long shareStub(Object object, String stub) {
    long address = Allocator.bytes(Kind.STUB, stub.getBytes(StandardCharsets.UTF_8), group());
    U.putInt(address + Header.HASH, System.identityHashCode(object));
    // The object cannot be created again from its stub.
    Referents.retain(object);
    return list(object, null, address);
  }

  /** Records the address of an object's symbol or stub. */
  private long list(Object object, String symbol, long address) {
    if (object instanceof AccessibleObject member) {
      Members.storeAccessibility(member, address);
    }
    Object mirror = Mirrors.find(lane, address);
    if (mirror == null) {
      mirror = Mirrors.add(lane, address, object);
    }
    if (mirror != object) {
      // An equivalent object is the mirror. It keeps the address valid for this one too.
      Referents.retain(mirror);
    }
    Identities.list(object, symbol).address = address;
    return address;
  }

  private long shareString(String string) {
    // The compiler does not know that the rewriter changes the superclass of String.
    SharedObject shared = (SharedObject) (Object) string;
    long state = shared.$scifs$address;
    byte[] bytes = Strings.bytesOf(string);
    boolean isLatin1 = bytes.length == string.length();
    long address;
    if (Strings.isInterned(string)) {
      address = Allocator.intern(isLatin1 ? Kind.INTERNED_LATIN1 : Kind.INTERNED_UTF16, bytes);
    } else {
      address = Allocator.bytes(isLatin1 ? Kind.LATIN1 : Kind.UTF16, bytes, group());
      shareIdentity(string, address);
    }
    Mirrors.add(lane, address, string);
    if (state > 0 || !Addresses.replace(shared, state, address)) {
      throw Heap.conflict();
    }
    return address;
  }

  private long visitInstance(SharedObject object, Shape shape) {
    int group = group();
    if ((Object) object instanceof Thread thread) {
      group = Allocator.groupOf(thread);
    } else if (shape.isTask) {
      group = Allocator.nextGroup();
    }
    long address = tagged(Allocator.instance(shape, group));
    long state = object.$scifs$address;
    boolean isLocal = state <= 0 && state >= States.LISTED_WITH_MONITOR;
    if (!isLocal || !Addresses.replace(object, state, -address)) {
      throw Heap.conflict();
    }
    enqueue(object, address, group).previousState = state;
    if (shape.customization != null || shape.link != null) {
      prepare(object, shape);
    }
    return address;
  }

  @DontInline
  private static void prepare(SharedObject object, Shape shape) {
    if (shape.customization != null) {
      shape.customization.beforePromotion(object);
    }
    if (shape.link != null) {
      Exports.link(object, shape);
    }
  }

  private long tagged(long address) {
    U.putInt(address + Header.WAITERS, laneTag());
    return address;
  }

  private long visitRecipe(Object object, Object[] recipe) {
    long address = tagged(Allocator.recipe());
    U.putInt(address + Header.HASH, System.identityHashCode(object));
    enqueue(object, address, group()).recipe = recipe;
    Identities.list(object, null).address = -address;
    return address;
  }

  private long visitArray(Object array, Shape shape) {
    int length = Array.getLength(array);
    long address = tagged(Allocator.array(shape, length, group()));
    if (!Marks.setData(array, address + shape.dataOffset(length), true)) {
      listInsteadOfMarking(array, address, true);
    }
    enqueue(array, address, group());
    return address;
  }

  /** An instance of {@code Object} itself has no references, so it need not be pending. */
  private long sharePlainObject(Object object, Shape shape) {
    long address = Allocator.instance(shape, group());
    Mirrors.add(lane, address, object);
    if (!Marks.setData(object, address + Header.BYTES, false)) {
      listInsteadOfMarking(object, address, false);
    }
    return address;
  }

  /** Records the address of an object whose mark word is taken by a hash or a lock. */
  @DontInline
  private static void listInsteadOfMarking(Object object, long address, boolean isPending) {
    synchronized (LISTING) {
      if (Addresses.find(object) != 0) {
        throw Heap.conflict();
      }
      U.putInt(address + Header.HASH, System.identityHashCode(object));
      Identities.Entry entry = Identities.list(object, null);
      entry.isShared = true;
      entry.address = isPending ? -address : address;
    }
    SharedMonitors.adopt(object, address);
  }

  private Item enqueue(Object object, long address, int group) {
    Item item = new Item();
    item.object = object;
    item.address = address;
    item.group = group;
    item.parent = parent;
    item.field = field;
    if (last == null) {
      first = item;
    } else {
      last.next = item;
    }
    last = item;
    return item;
  }

  /** Copies the fields or elements of a pending object, and visits what they refer to. */
  private void copyState(Object object, long address) {
    Shape shape = Shape.of(object.getClass());
    field = null;
    if (object instanceof Object[] elements) {
      long data = address + shape.dataOffset(elements.length);
      for (int i = 0; i < elements.length; i++) {
        if (elements[i] != null) {
          U.putLong(data + 8L * i, visit(elements[i]));
        }
      }
    } else if (shape.type.isArray()) {
      int length = Array.getLength(object);
      long data = address + shape.dataOffset(length);
      copyUnlessZero(object, data, (long) length << shape.elementShift);
    } else {
      for (Field declared : shape.layout().fields) {
        if (declared.isReference) {
          field = declared;
          Object value = U.getReference(object, declared.localOffset);
          U.putLong(address + declared.sharedOffset, visit(value));
        } else {
          declared.storePrimitive(object, address);
        }
      }
    }
  }

  /** Fills a new array. Skipping zeros leaves each page to the node that first uses it. */
  private static void copyUnlessZero(Object array, long data, long bytes) {
    for (long start = 0; start < bytes; start += Heap.PAGE_BYTES) {
      long end = Math.min(bytes, start + Heap.PAGE_BYTES);
      long offset = start;
      while (offset + 8 <= end && U.getLong(array, Jdk.ARRAY_BASE + offset) == 0) {
        offset += 8;
      }
      U.copyMemory(array, Jdk.ARRAY_BASE + offset, null, data + offset, end - offset);
    }
  }

  /** Makes a pending object shared, or local again. */
  private static void settle(Item item, boolean isShared) {
    U.putInt(item.address + Header.WAITERS, 0);
    if (item.recipe != null) {
      Identities.find(item.object).address = isShared ? item.address : 0;
      return;
    }
    if (item.object instanceof SharedObject object) {
      if (isShared) {
        shareIdentity(object, item.address);
        if (item.previousState == States.OBSERVED && !Exports.contains(item.address)) {
          Referents.retain(object);
        }
      }
      U.storeFence();
      object.$scifs$address = isShared ? item.address : item.previousState;
      return;
    }
    boolean isListed = !Marks.isPending(Marks.ofArray(item.object));
    if (isListed) {
      Identities.find(item.object).address = isShared ? item.address : 0;
    }
    Marks.settle(item.object, isShared);
  }

  /** Carries over the object's identity hash, and its monitor if this thread holds it. */
  private static void shareIdentity(Object object, long address) {
    int hash = Marks.mix(address);
    if (!Marks.setHash(object, hash)) {
      hash = System.identityHashCode(object);
      SharedMonitors.adopt(object, address);
    }
    U.putInt(address + Header.HASH, hash);
  }

  /** Describes how the object that is being visited became shared, innermost step first. */
  private String path() {
    List<String> steps = new ArrayList<>();
    Field via = field;
    Item item = parent;
    while (item != null && steps.size() < PATH_STEPS_MAX) {
      steps.add(step(item.object.getClass(), via));
      via = item.field;
      item = item.parent;
    }
    boolean hasReachedRoot = item == null;
    if (hasReachedRoot && holder != null) {
      steps.add(stepFromHolder());
    }
    return String.join(", in ", steps);
  }

  private String stepFromHolder() {
    if (holder instanceof SharedObject) {
      return step(holder.getClass(), Shape.fieldAt(holder, slot));
    } else if (holder instanceof Class) {
      return "the static field " + Shape.fieldAt(holder, slot);
    }
    return step(holder.getClass(), null);
  }

  private static String step(Class<?> type, Field via) {
    if (via == null) {
      return "an element of " + type.getTypeName();
    }
    return via.owner == type ? via.toString() : via + " of " + type.getName();
  }
}
