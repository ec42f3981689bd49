package scifs.jvm.runtime.mirror;

import static scifs.jvm.runtime.heap.Heap.U;

import java.lang.reflect.AccessibleObject;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.List;
import jdk.internal.vm.annotation.DontInline;
import jdk.internal.vm.annotation.ForceInline;
import scifs.jvm.runtime.heap.Header;
import scifs.jvm.runtime.heap.Stamps;
import scifs.jvm.runtime.monitor.ThreadContext;
import scifs.jvm.runtime.object.Addresses;
import scifs.jvm.runtime.object.Identities;
import scifs.jvm.runtime.object.Interning;
import scifs.jvm.runtime.object.Jdk;
import scifs.jvm.runtime.object.Marks;
import scifs.jvm.runtime.object.Phase;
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
 * Gives an object its address when the heap first refers to it. Strings, symbols and stubs are
 * complete at once. Any other object stays a <em>handle</em> unless another JVM is expected to need
 * it. Then it is <em>wanted</em>, and the next {@link Publication} shares it. All methods require
 * the heap's lock.
 */
final class Naming {
  /** A wanted object. */
  static final class Item {
    final Object object;
    final long address;
    final Origin origin;

    /** What the heap gets in place of the object's state, or null. */
    Object[] recipe;

    Item(Object object, long address, Origin origin) {
      this.object = object;
      this.address = address;
      this.origin = origin;
    }
  }

  /**
   * This is a stack, because programs tend to read a graph depth first. Another JVM thus also meets
   * each kind of reference early, before many objects of that kind have become handles.
   */
  private static final List<Item> WANTED = new ArrayList<>();

  private static long assignments;

  private Naming() {}

  /** Returns the number of objects that have been given an address. */
  static long assignments() {
    return assignments;
  }

  /** Returns the address of an object, which gets one if it has none. */
  @ForceInline
  static long name(Object object, Object holder, Field field, Origin parent) {
    return object == null ? 0 : visit(object, holder, field, parent);
  }

  @DontInline
  private static long visit(Object object, Object holder, Field field, Origin parent) {
    long address = Addresses.find(object);
    if (address != 0) {
      Phase phase = Addresses.phaseOf(object);
      if (phase != Phase.FROZEN) {
        Exports.onPublished(object);
      }
      if (phase == Phase.NAMED) {
        boolean isResult = isResult(object, holder, parent);
        if (isResult || Demand.edgeTo(object, holder, field).isWanted()) {
          wantHandle(address, isResult);
        }
      }
      return address;
    }
    Origin origin = new Origin(holder, field, parent);
    origin.isResult = isResult(object, holder, parent);
    assignments++;
    address = assign(object, origin);
    if (Addresses.phaseOf(object) == Phase.NAMED) {
      Demand.Edge edge = Demand.edgeTo(object, holder, field);
      if (origin.isResult || edge.isWanted()) {
        want(new Item(object, address, origin));
      } else {
        Exports.addHandle(address, object, origin, edge);
      }
    }
    return address;
  }

  private static boolean isResult(Object object, Object holder, Origin parent) {
    return parent != null
        && parent.isResult
        && (holder == null || !Demand.concernsOneThread(object, holder));
  }

  private static void want(Item item) {
    WANTED.add(item);
    Changes.announceWork();
  }

  /** Does nothing unless the address is that of a handle. */
  static void wantHandle(long address) {
    wantHandle(address, false);
  }

  private static void wantHandle(long address, boolean isResult) {
    Object object = Mirrors.peek(address);
    Origin origin = Exports.removeHandle(address);
    if (object != null && origin != null) {
      Mirrors.find(address);
      origin.isResult = isResult;
      want(new Item(object, address, origin));
    }
  }

  /** Wants the object that another JVM has asked for, and all others of its kind. */
  static void wantRequested(long address) {
    int older = wantedCount();
    Demand.Edge edge = Exports.edgeOf(address);
    wantHandle(address);
    if (edge != null) {
      for (long other : Demand.afterRequest(edge)) {
        if (Exports.edgeOf(other) == edge) {
          wantHandle(other);
        }
      }
    }
    takeInOrderFrom(older);
  }

  /**
   * Has the objects that were wanted after this many others taken in the order of their arrival.
   */
  static void takeInOrderFrom(int older) {
    for (int low = older, high = WANTED.size() - 1; low < high; low++, high--) {
      WANTED.set(low, WANTED.set(high, WANTED.get(low)));
    }
  }

  /** Has a wanted object taken next. */
  static void prefer(Object object) {
    for (int i = WANTED.size() - 1; i >= 0; i--) {
      if (WANTED.get(i).object == object) {
        WANTED.add(WANTED.remove(i));
        return;
      }
    }
  }

  static int wantedCount() {
    return WANTED.size();
  }

  /** At least one object must be wanted. */
  static Item takeWanted() {
    return WANTED.remove(WANTED.size() - 1);
  }

  @DontInline
  private static long assign(Object object, Origin origin) {
    if (object instanceof String string) {
      return shareString(string, origin.group);
    }
    Shape shape = Shape.of(object.getClass());
    // This determines whether the class is bound or customized.
    shape.layout();
    if (object instanceof SharedObject instance) {
      if (instance.$scifs$address == 0 && !Symbols.mayDescribe(object, shape)) {
        return nameInstance(instance, shape, origin);
      }
    } else if (Jdk.isArray(object) && Marks.isBlank(Marks.ofArray(object))) {
      return nameArray(object, shape, origin);
    }
    return assignUncommon(object, shape, origin);
  }

  @DontInline
  private static long assignUncommon(Object object, Shape shape, Origin origin) {
    String symbol = Symbols.describe(object, shape);
    if (symbol != null) {
      long address = Allocator.intern(Kind.SYMBOL, symbol.getBytes(StandardCharsets.UTF_8));
      return list(object, symbol, address);
    } else if (Recipes.describe(object) != null) {
      return nameInTable(object, Allocator.recipe(), false);
    } else if (shape.isBound && shape.link == null) {
      return shareStub(object, Stubs.describe(shape.type, origin.describe()), origin.group);
    } else if (object instanceof SharedObject instance) {
      return nameInstance(instance, shape, origin);
    } else if (Jdk.isArray(object)) {
      return nameArray(object, shape, origin);
    }
    // Locking an instance of Object itself displaces its mark word, so that cannot have the
    // address.
    return nameInTable(object, Allocator.instance(shape, origin.group), true);
  }

  private static long shareStub(Object object, String stub, int group) {
    long address = Allocator.bytes(Kind.STUB, stub.getBytes(StandardCharsets.UTF_8), group);
    U.putInt(address + Header.HASH, System.identityHashCode(object));
    // The object cannot be created again from its stub.
    Referents.retain(object);
    return list(object, null, address);
  }

  /** Records the address of an object's symbol or stub. */
  private static long list(Object object, String symbol, long address) {
    if (object instanceof AccessibleObject member) {
      Members.storeAccessibility(member, address);
    }
    Object mirror = Mirrors.find(address);
    if (mirror == null) {
      Mirrors.add(address, object);
    } else if (mirror != object) {
      // An equivalent object is the mirror. It keeps the address valid for this one too.
      Referents.retain(mirror);
    }
    Identities.list(object, symbol).address = address;
    if (Observations.isMember(object) || Observations.isOfInvocation(object)) {
      Referents.attachIfObserved(object, address);
    }
    return address;
  }

  @DontInline
  private static long shareString(String string, int group) {
    byte[] bytes = Strings.bytesOf(string);
    boolean isLatin1 = bytes.length == string.length();
    long address;
    boolean isInterned = Interning.decide(string);
    if (isInterned) {
      address = Allocator.intern(isLatin1 ? Kind.INTERNED_LATIN1 : Kind.INTERNED_UTF16, bytes);
    } else {
      address = Allocator.bytes(isLatin1 ? Kind.LATIN1 : Kind.UTF16, bytes, group);
      storeHash(string, address);
      FreshPages.afterSharing(address);
    }
    if (Mirrors.find(address) == null) {
      Mirrors.add(address, string);
    }
    // The compiler does not know that the rewriter changes the superclass of String.
    long previous = replaceState((SharedObject) (Object) string, address);
    if (States.isObserved(previous) && isInterned) {
      // Any JVM may have an equal literal, of which the heap does not know.
      Referents.retain(string);
    } else if (States.isObserved(previous)) {
      Referents.attach(string, previous, address);
    }
    return address;
  }

  private static long nameInstance(SharedObject object, Shape shape, Origin origin) {
    if ((Object) object instanceof Thread thread) {
      int rank = ThreadContext.of(thread).chosenRank;
      origin.group = rank >= 0 ? Allocator.groupOfRank(rank) : Allocator.groupOf(thread);
    } else if (shape.isTask) {
      origin.group = Allocator.nextGroup();
    }
    long address = Allocator.instance(shape, origin.group);
    storeHash(object, address);
    addHandle(object, address);
    long previous = replaceState(object, States.of(address, Phase.NAMED));
    if (States.isObserved(previous) && !shape.isBound) {
      Referents.attach(object, previous, address);
    }
    return address;
  }

  /** Returns the previous state. Another thread may be creating a reference to the object. */
  private static long replaceState(SharedObject object, long state) {
    long previous = object.$scifs$address;
    while (!States.replace(object, previous, state)) {
      previous = object.$scifs$address;
    }
    return previous;
  }

  private static long nameArray(Object array, Shape shape, Origin origin) {
    long address = Allocator.array(shape, Jdk.lengthOf(array), origin.group);
    if (Marks.setAddress(array, address, Header.BYTES, Phase.NAMED)) {
      addHandle(array, address);
    } else {
      // The array keeps the hash that it has, so the mark word has no room for the address.
      Marks.setPhase(array, Phase.NAMED);
      nameInTable(array, address, true);
    }
    return address;
  }

  private static long nameInTable(Object object, long address, boolean hasMonitor) {
    U.putInt(address + Header.HASH, System.identityHashCode(object));
    addHandle(object, address);
    Identities.Entry entry = Identities.list(object, null);
    entry.phase = Phase.NAMED;
    entry.hasMonitor = hasMonitor;
    entry.address = address;
    Referents.attachIfObserved(object, address);
    return address;
  }

  private static void addHandle(Object object, long address) {
    Stamps.set(address, Stamps.handle(Peers.rank()));
    Mirrors.add(address, object);
  }

  /** Gives all mirrors the object's identity hash. Asking the JVM for a new one is slow. */
  private static void storeHash(Object object, long address) {
    int hash = Marks.mix(address);
    if (!Marks.setHash(object, hash)) {
      hash = System.identityHashCode(object);
    }
    U.putInt(address + Header.HASH, hash);
  }
}
