package scifs.jvm.runtime.mirror;

import static scifs.jvm.runtime.heap.Heap.U;

import java.lang.reflect.AccessibleObject;
import java.lang.reflect.Array;
import java.nio.charset.StandardCharsets;
import jdk.internal.vm.annotation.DontInline;
import jdk.internal.vm.annotation.ForceInline;
import scifs.jvm.runtime.Native;
import scifs.jvm.runtime.heap.Bits;
import scifs.jvm.runtime.heap.Header;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.heap.Stamps;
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
import scifs.jvm.runtime.type.ClassPool;
import scifs.jvm.runtime.type.Field;
import scifs.jvm.runtime.type.HeapType;
import scifs.jvm.runtime.type.HeapType.Kind;
import scifs.jvm.runtime.type.Layout;
import scifs.jvm.runtime.type.Shape;
import scifs.jvm.runtime.type.StaticFields;

/** Finds the mirrors of shared objects, and creates those that this JVM does not have. */
public final class Materializer {
  private static final String PAGED_BYTES_PROPERTY = "scifs.pagedArrayBytes";

  /** The mirrors of a smaller array of primitive values have all its elements. */
  public static final long PAGED_BYTES_MIN = Long.getLong(PAGED_BYTES_PROPERTY, 1 << 20);

  /** A user who sets that size gets it for the arrays of all threads. */
  public static final boolean PAGES_FOR_ALL_THREADS =
      System.getProperty(PAGED_BYTES_PROPERTY) != null;

  /** A smaller array does not repay a request for its pages. */
  private static final long PREFETCH_BYTES_MIN = 32 << 10;

  /** The result of loading a field that had a voucher; see {@link Deferrals}. */
  private static final Object RETRY = new Object();

  private Materializer() {}

  /** Loads the static fields of a class from their mirror, which stands for them from then on. */
  public static void attach(StaticFields statics, Class<?> owner, Layout layout) {
    synchronized (Heap.LOCK) {
      statics.owner = owner;
      statics.layout = layout;
      Replicas.load(statics, statics.$scifs$address);
    }
  }

  /** Returns the mirror for an address that has just been read from a slot, or for a newer one. */
  @ForceInline
  public static Object resolve(long slot, long address) {
    if (address == 0) {
      return null;
    }
    Object mirror = Mirrors.cached(address);
    // If the slot has changed, the object may have been freed and its address reused meanwhile.
    return mirror != null && U.getLong(slot) == address ? mirror : loadSlowly(slot);
  }

  /** Returns the mirror of the object that a field or an element refers to. */
  @ForceInline
  public static Object load(long slot) {
    return resolve(slot, U.getLong(slot));
  }

  @DontInline
  private static Object loadSlowly(long slot) {
    Object mirror;
    do {
      mirror = attemptLoad(slot);
    } while (mirror == RETRY);
    return mirror;
  }

  private static Object attemptLoad(long slot) {
    long address = U.getLongVolatile(null, slot);
    if (address != 0) {
      FreshPages.fetchAround(address);
      // Take the page fault before the lock. The heap stays mapped even if the object is dead.
      U.getIntVolatile(null, address);
    }
    Pressure.relieve();
    long stamp;
    synchronized (Heap.LOCK) {
      // Only an address that is read under the lock is certain to survive a collection.
      address = U.getLongVolatile(null, slot);
      if (address == 0) {
        return null;
      }
      Object mirror = Mirrors.find(address);
      if (mirror != null) {
        return mirror;
      }
      HeapType type = HeapType.cached(address);
      if (type != null && type.isSimple && isAtHand(address, type)) {
        return install(address, type, create(address, type));
      }
      stamp = Stamps.at(address);
      if (!Stamps.isVoucher(stamp)) {
        Roots.pin(address);
      }
    }
    if (Stamps.isVoucher(stamp)) {
      Requests.askForName(Stamps.rankOf(stamp), slot);
      return RETRY;
    }
    return materializePinned(address);
  }

  /**
   * Returns the mirror for a weak reference into the heap, or null if its referent is dead. The
   * address is that in the anchor, or that in the slot if there is no anchor.
   */
  static Object loadReferent(Anchor anchor, long slot) {
    while (true) {
      long address;
      boolean isUndecided;
      synchronized (Heap.LOCK) {
        address = anchor != null ? Anchors.livingAddress(anchor) : U.getLongVolatile(null, slot);
        Object mirror = address == 0 ? null : Mirrors.find(address);
        if (address == 0 || mirror != null) {
          return mirror;
        }
        isUndecided = Anchors.isUndecided(address);
        if (!isUndecided) {
          Roots.pin(address);
        }
      }
      if (!isUndecided) {
        return materializePinned(address);
      }
      Native.awaitCollection();
    }
  }

  /** Returns whether an object can be loaded without waiting for another JVM or for many pages. */
  private static boolean isAtHand(long address, HeapType type) {
    return Coherence.isSatisfied(Stamps.at(address))
        && (type.kind != Kind.INSTANCE || type.shape.isInitialized())
        && replicatedElementBytes(address, type) < PREFETCH_BYTES_MIN;
  }

  private static long replicatedElementBytes(long address, HeapType type) {
    return hasElements(address, type) ? elementBytes(address, type) : 0;
  }

  private static long elementBytes(long address, HeapType type) {
    return (long) Header.lengthAt(address) << type.shape.elementShift;
  }

  /** A very large array is paged here even if the JVM that has created it has its elements. */
  private static boolean hasElements(long address, HeapType type) {
    return type.kind == Kind.ARRAY
        && (type.shape.hasReferenceElements || elementBytes(address, type) < PAGED_BYTES_MIN);
  }

  /** Returns the mirror of an object, which may run any code, and unpins the object. */
  @DontInline
  static Object materializePinned(long address) {
    try {
      HeapType type = HeapType.resolve(address);
      // This also fetches the state of a handle.
      Coherence.acquire(address);
      long bytes = replicatedElementBytes(address, type);
      if (bytes >= PREFETCH_BYTES_MIN) {
        Native.prefetch(address, Header.BYTES + bytes);
      }
      Object created = create(address, type);
      synchronized (Heap.LOCK) {
        // Another thread may have been faster.
        Object mirror = Mirrors.find(address);
        return mirror != null ? mirror : install(address, type, created);
      }
    } finally {
      synchronized (Heap.LOCK) {
        Roots.unpin(address);
      }
    }
  }

  @DontInline
  private static Object create(long address, HeapType type) {
    Kind kind = type.kind;
    if (kind == Kind.INSTANCE) {
      return createInstance(address, type.shape);
    } else if (kind.isArray()) {
      int length = hasElements(address, type) ? Header.lengthAt(address) : 0;
      return Array.newInstance(type.shape.type.getComponentType(), length);
    } else if (kind == Kind.STATICS) {
      return new StaticFields();
    } else if (kind == Kind.MEMORY) {
      return new SharedObject();
    } else if (kind == Kind.RECIPE) {
      return Recipes.follow((Object[]) load(address + Header.BYTES));
    }
    byte[] bytes = new byte[Header.lengthAt(address)];
    U.copyMemory(null, address + Header.BYTES, bytes, Jdk.ARRAY_BASE, bytes.length);
    if (kind == Kind.SYMBOL) {
      return Symbols.resolve(new String(bytes, StandardCharsets.UTF_8));
    } else if (kind == Kind.STUB) {
      String stub = new String(bytes, StandardCharsets.UTF_8);
      throw Stubs.refusal(stub);
    }
    boolean isLatin1 = kind == Kind.LATIN1 || kind == Kind.INTERNED_LATIN1;
    boolean isInterned = kind == Kind.INTERNED_LATIN1 || kind == Kind.INTERNED_UTF16;
    String string = Strings.fromBytes(bytes, isLatin1);
    if (isInterned) {
      return string.intern();
    }
    // The string is new, so this makes it ordinary, as it is in the JVM that has shared it.
    Interning.decide(string);
    return string;
  }

  /** Initializes the class too, unless that would wait for an initializer in another JVM. */
  private static Object allocate(Shape shape) {
    if (!shape.isInitialized() && !Jdk.contains(shape.type.getModule())) {
      Object early = ClassPool.installed().allocateEarly(shape.type);
      if (early != null) {
        return early;
      }
    }
    return Jdk.allocate(shape.type);
  }

  private static Object createInstance(long address, Shape shape) {
    // The constants of an enum are known only once its initialization has begun.
    Object mirror = allocate(shape);
    if (Enum.class.isAssignableFrom(shape.type)) {
      Object constant = equivalentConstant(address, shape);
      if (constant != null) {
        return constant;
      }
    }
    for (Field field : shape.layout().fields) {
      if (field.isReferent) {
        Object referent = loadReferent(null, ReferenceFields.slotOf(address));
        // The JVM may clear the field at any time, so the anchor must be there first.
        Referents.observe(mirror, referent);
        ReferenceFields.setReferent(mirror, referent);
      } else if (field.isCopied) {
        loadField(field, address, mirror);
      }
    }
    if (Exports.isOwn(mirror)) {
      throw Stubs.refusal(
          "a "
              + shape.type.getName()
              + " was collected, because only a cancelled key referred to it");
    }
    if (shape.customization != null) {
      shape.customization.afterMaterialization(mirror);
    }
    return mirror;
  }

  /** Copies the value of a field from a shared object to a local one. */
  static void loadField(Field field, long address, Object object) {
    if (field.isReference) {
      U.putReference(object, field.localOffset, load(address + field.sharedOffset));
    } else {
      long bits = Bits.get(null, address + field.sharedOffset, field.sizeShift);
      Bits.put(object, field.localOffset, field.sizeShift, bits);
    }
  }

  /**
   * Returns this job's enum constant with the name of one that another job has created, or null if
   * the object is one of this job's constants.
   */
  private static Object equivalentConstant(long address, Shape shape) {
    // A constant with a body has a subclass of its own.
    Class<?> parent = shape.type.getSuperclass();
    StaticFields statics = Shape.of(parent == Enum.class ? shape.type : parent).statics;
    if (statics == null) {
      return null;
    }
    Field nameField = shape.layout().fields[0];
    Object name = load(address + nameField.sharedOffset);
    for (Field field : statics.layout.fields) {
      long slot = statics.$scifs$address + field.sharedOffset;
      if (field.isReference && field.name.equals(name) && U.getLong(slot) != address) {
        Object constant = load(slot);
        return shape.type.isInstance(constant) ? constant : null;
      }
    }
    return null;
  }

  /** Makes an object the mirror of an address, and returns it. */
  @DontInline
  private static Object install(long address, HeapType type, Object mirror) {
    // An object that is also the mirror of an equivalent one keeps that one's address.
    if (Addresses.find(mirror) == 0) {
      boolean hasElements = hasElements(address, type);
      if (hasElements || type.kind == Kind.INSTANCE && mirror instanceof SharedObject) {
        Replicas.load(mirror, address);
      }
      recordAddress(address, type, mirror);
      if (type.kind == Kind.ARRAY && !hasElements) {
        Marks.setReplicatedElsewhere(mirror);
        Changes.watch(mirror, address);
      }
    }
    Mirrors.add(address, mirror);
    return mirror;
  }

  private static void recordAddress(long address, HeapType type, Object mirror) {
    int hash = U.getInt(address + Header.HASH);
    if (type.kind.isPlaceholder()) {
      if (mirror instanceof AccessibleObject member) {
        Members.loadAccessibility(member, address);
      } else if (type.kind == Kind.RECIPE) {
        Marks.setHash(mirror, hash);
      }
      Identities.list(mirror, null).address = address;
    } else if (mirror instanceof SharedObject object) {
      Marks.setHash(object, hash);
      if (States.isObserved(object.$scifs$address)) {
        Referents.retain(object);
      }
      object.$scifs$address = address;
    } else if (hash == 0) {
      // This array had no hash before it was shared, so its address is its hash.
      int offset = type.kind == Kind.LARGE_ARRAY ? Header.LARGE_ARRAY_BYTES : Header.BYTES;
      Marks.setAddress(mirror, address, offset, Phase.SHARED);
    } else {
      // The hash takes the place in the mark word, so the address goes into the table.
      Marks.setHash(mirror, hash);
      Identities.Entry entry = Identities.list(mirror, null);
      entry.hasMonitor = true;
      entry.address = address;
      if (type.kind != Kind.INSTANCE) {
        Marks.setPhase(mirror, Phase.SHARED);
      }
    }
  }
}
