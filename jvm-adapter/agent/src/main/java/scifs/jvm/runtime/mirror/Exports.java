package scifs.jvm.runtime.mirror;

import static scifs.jvm.runtime.heap.Heap.U;

import java.util.HashMap;
import java.util.Map;
import jdk.internal.vm.annotation.DontInline;
import jdk.internal.vm.annotation.ForceInline;
import scifs.jvm.runtime.Native;
import scifs.jvm.runtime.heap.AddressMap;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.heap.Longs;
import scifs.jvm.runtime.object.Addresses;
import scifs.jvm.runtime.object.SharedObject;
import scifs.jvm.runtime.type.Field;
import scifs.jvm.runtime.type.Shape;

/**
 * The objects whose state is only in this JVM: handles, and shared objects that are bound to it.
 * They cannot be created again from the heap, so they are retained for as long as the shared heap
 * or another JVM refers to them.
 *
 * <p>To find that out, a collection first marks from their shared fields, but not from the objects
 * themselves. One that stays unmarked is <em>released</em>: from then on only the JVM's own
 * references keep it, until it is stored in the shared heap again.
 *
 * <p>The attachment of a selection key usually refers back to the key, which would thus never be
 * released. The fields of such an object count only in a second step once it is <em>finished</em>,
 * and the other objects are judged after that step. The table requires the heap's lock.
 */
public final class Exports {
  /** Lets the layer that forwards calls define what the link of an object is. */
  public interface Linker {
    /** Returns the link of an object that belongs to this JVM. */
    Object createLink();

    boolean isOwn(Object link);

    /** Returns whether an object has been closed, and may be part of a cycle of garbage. */
    boolean isFinished(Object object);
  }

  private static final class Export {
    /** Null while the object is released. */
    Object retained;

    /** The object was stored during this collection, where marking may have missed it. */
    boolean isPublished;

    boolean isFinished;

    // These are null unless the object is a handle.
    Origin origin;
    Demand.Edge edge;
  }

  // Set by install, because this class is initialized while the JVM starts.
  private static Linker linker;
  private static AddressMap<Export> byAddress;

  private Exports() {}

  /** Must be called before the first object is shared. */
  public static void install(Linker installed) {
    linker = installed;
    byAddress = new AddressMap<>();
  }

  /** Returns a link to this JVM. */
  public static Object createLink() {
    return linker.createLink();
  }

  /** Gives a bound object its link before it is promoted. */
  static void link(Object object, Shape shape) {
    if (U.getReference(object, shape.link.localOffset) == null) {
      U.putReferenceVolatile(object, shape.link.localOffset, linker.createLink());
    }
  }

  @ForceInline
  public static boolean isOwn(Object object) {
    Shape shape = object instanceof SharedObject ? Shape.find(object.getClass()) : null;
    return shape != null && shape.isBound && shape.link != null && hasOwnLink(object, shape);
  }

  @DontInline
  private static boolean hasOwnLink(Object object, Shape shape) {
    Object link = U.getReference(object, shape.link.localOffset);
    return link != null && linker.isOwn(link);
  }

  /** Records an object that has just been promoted, if it is bound to this JVM. */
  static void add(long address, Object object) {
    if (isOwn(object)) {
      Export export = new Export();
      byAddress.put(address, export);
      retain(export, object);
    }
  }

  @DontInline
  static void addHandle(long address, Object object, Origin origin, Demand.Edge edge) {
    Export export = new Export();
    export.origin = origin;
    export.edge = edge;
    edge.handles.add(address);
    byAddress.put(address, export);
    retain(export, object);
  }

  /** Returns the edge that has led to a handle, or null if the address is not that of one. */
  static Demand.Edge edgeOf(long address) {
    Export export = byAddress.get(address);
    return export == null ? null : export.edge;
  }

  /** Returns the origin of a handle, or null if the address is not that of one. */
  @DontInline
  static Origin removeHandle(long address) {
    if (edgeOf(address) == null) {
      return null;
    }
    // The current collection has not been told about this mirror.
    Roots.log(address);
    Origin origin = byAddress.get(address).origin;
    byAddress.remove(address);
    return origin;
  }

  static long[] retainedHandles() {
    Longs addresses = new Longs();
    for (long address : byAddress.addresses()) {
      if (isRetainedHandle(address)) {
        addresses.add(address);
      }
    }
    return addresses.toArray();
  }

  static boolean isRetainedHandle(long address) {
    return edgeOf(address) != null && byAddress.get(address).retained != null;
  }

  /** Returns the handles that are older than the latest collection, and that it has marked. */
  static Map<Demand.Edge, Longs> survivingHandles() {
    Map<Demand.Edge, Longs> byEdge = new HashMap<>();
    for (long address : byAddress.addresses()) {
      Export export = byAddress.get(address);
      if (export.edge != null && export.retained != null && !export.isPublished) {
        if (!byEdge.containsKey(export.edge)) {
          byEdge.put(export.edge, new Longs());
        }
        byEdge.get(export.edge).add(address);
      }
    }
    return byEdge;
  }

  static boolean contains(long address) {
    return byAddress.get(address) != null;
  }

  /** Must follow each store of a shared object that lets another JVM find it. */
  @ForceInline
  public static void onPublished(Object object) {
    if (object != null && (!Addresses.isShared(object) || isOwn(object))) {
      retainAgain(object);
    }
  }

  @DontInline
  private static void retainAgain(Object object) {
    synchronized (Heap.LOCK) {
      Export export = byAddress.get(Addresses.find(object));
      if (export != null) {
        retain(export, object);
      }
    }
  }

  private static void retain(Export export, Object object) {
    export.retained = object;
    export.isPublished = true;
  }

  /** Adds what the unfinished objects refer to as roots. */
  static void startCycle(Longs roots) {
    Demand.forgetHandles();
    for (long address : byAddress.addresses()) {
      Export export = byAddress.get(address);
      Object object = Mirrors.peek(address);
      export.isPublished = false;
      export.isFinished = object == null || export.edge == null && linker.isFinished(object);
      if (export.edge != null && object != null) {
        export.edge.handles.add(address);
      }
      if (export.isFinished || export.edge != null) {
        continue;
      }
      for (Field field : Shape.of(object.getClass()).layout().fields) {
        if (field.isReference && !field.isReferent) {
          roots.add(U.getLong(address + field.sharedOffset));
        }
      }
    }
  }

  /**
   * Releases the unmarked objects of the current step, and adds those that exist as roots. Returns
   * whether any of them had been retained.
   */
  static boolean releaseUnmarked(Longs roots, boolean judgesFinished) {
    boolean hasReleased = false;
    for (long address : byAddress.addresses()) {
      Export export = byAddress.get(address);
      if (Mirrors.peek(address) == null) {
        byAddress.remove(address);
      } else if (export.isFinished == judgesFinished && !Native.isMarked(address)) {
        roots.add(address);
        if (!export.isPublished) {
          hasReleased |= export.retained != null;
          export.retained = null;
        }
      }
    }
    return hasReleased;
  }
}
