package scifs.jvm.runtime.mirror;

import static scifs.jvm.runtime.heap.Heap.U;

import java.lang.ref.Reference;
import java.util.ArrayList;
import java.util.List;
import jdk.internal.vm.annotation.DontInline;
import scifs.jvm.runtime.heap.Header;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.heap.Stamps;
import scifs.jvm.runtime.mirror.Naming.Item;
import scifs.jvm.runtime.monitor.Epochs;
import scifs.jvm.runtime.monitor.Handovers;
import scifs.jvm.runtime.object.Addresses;
import scifs.jvm.runtime.object.Jdk;
import scifs.jvm.runtime.object.Marks;
import scifs.jvm.runtime.object.Phase;
import scifs.jvm.runtime.object.SharedObject;
import scifs.jvm.runtime.symbol.Recipes;
import scifs.jvm.runtime.type.Field;
import scifs.jvm.runtime.type.HeapType;
import scifs.jvm.runtime.type.Shape;

/**
 * Shares wanted objects while other threads may be using them. It freezes them before an epoch
 * starts, and copies them afterwards. All methods require the heap's lock.
 */
final class Freezing {
  private static final List<Item> FROZEN = new ArrayList<>();

  private Freezing() {}

  /** Freezes at most this many wanted objects, and returns their number. */
  @DontInline
  static int freeze(int limit) {
    while (Naming.wantedCount() > 0 && FROZEN.size() < limit) {
      Item item = Naming.takeWanted();
      FROZEN.add(item);
      prepare(item);
      Addresses.setPhase(item.object, Phase.FROZEN);
      // Naming the children now lets them be frozen in the same epoch.
      int older = Naming.wantedCount();
      nameChildren(item);
      Naming.takeInOrderFrom(older);
    }
    return FROZEN.size();
  }

  private static void prepare(Item item) {
    Object object = item.object;
    Shape shape = Shape.of(object.getClass());
    if (HeapType.isRecipe(item.address)) {
      item.recipe = Recipes.describe(object);
      return;
    }
    if (shape.customization != null) {
      shape.customization.beforePromotion(object);
    }
    if (shape.link != null) {
      Exports.link(object, shape);
    }
  }

  private static void nameChildren(Item item) {
    Object object = item.object;
    if (item.recipe != null) {
      Naming.name(item.recipe, null, null, item.origin);
    } else if (object instanceof Object[] elements) {
      for (Object element : elements) {
        Naming.name(element, object, null, item.origin);
      }
    } else if (object instanceof SharedObject) {
      for (Field field : Shape.of(object.getClass()).layout().fields) {
        if (field.isReference) {
          Naming.name(U.getReference(object, field.localOffset), object, field, item.origin);
        }
      }
    }
  }

  /** Shares the frozen objects, once no thread is synchronizing on them any more. */
  @DontInline
  static void complete(long stamp) {
    boolean isComplete = true;
    long assignments = Naming.assignments();
    for (Item item : FROZEN) {
      if (item.recipe != null) {
        U.putLong(item.address + Header.BYTES, Naming.name(item.recipe, null, null, item.origin));
      } else {
        isComplete &= Replicas.store(item.object, item.address, item.origin);
        FreshPages.afterSharing(item.address);
      }
    }
    if (!isComplete) {
      // The objects stay frozen for the next round.
      return;
    }
    try {
      activate(stamp);
      // Giving an object its address runs the JDK's code, which may store to other objects.
      if (Peers.isLasting() || Naming.assignments() != assignments || !Epochs.haveOthersSlept()) {
        markAllDirty();
      }
      FROZEN.clear();
    } catch (OutOfMemoryError e) {
      throw Heap.fail("the JVM has run out of memory while it was sharing objects; raise -Xmx");
    }
  }

  /** Allocates nothing in the shared heap, so either all objects become shared or none. */
  private static void activate(long stamp) {
    boolean hasPrimitiveArray = false;
    for (Item item : FROZEN) {
      Object object = item.object;
      boolean isArray = Jdk.isArray(object);
      if (item.recipe == null && !isArray) {
        Handovers.begin(object, item.address);
      }
      if (object instanceof Reference<?> reference) {
        SharedReferences.add(reference, item.address);
      }
      // Another JVM that finds this stamp waits for the end of the publication.
      Stamps.set(item.address, stamp);
      Exports.add(item.address, object);
      if (isReplicated(item)) {
        Replicas.activate(object, item.address);
      } else {
        Addresses.setPhase(object, Phase.SHARED);
      }
      hasPrimitiveArray |= isArray && !(object instanceof Object[]);
    }
    if (hasPrimitiveArray) {
      Marks.generation--;
    }
  }

  private static boolean isReplicated(Item item) {
    return item.recipe == null && (item.object instanceof SharedObject || Jdk.isArray(item.object));
  }

  /**
   * A thread that is running may have changed an object since it was copied, and does not know yet
   * that it must record its stores. Inspecting each object again takes a third of the time, which
   * an idle JVM saves when it hands over its results.
   */
  private static void markAllDirty() {
    for (Item item : FROZEN) {
      if (isReplicated(item)) {
        Changes.markAllDirty(item.object, item.address);
      }
    }
  }

  /** Turns all wanted and frozen objects into handles, because the heap is full. */
  static void abandon() {
    while (Naming.wantedCount() > 0) {
      FROZEN.add(Naming.takeWanted());
    }
    for (Item item : FROZEN) {
      Addresses.setPhase(item.object, Phase.NAMED);
      Exports.addHandle(item.address, item.object, item.origin, Demand.FOLLOWED);
    }
    FROZEN.clear();
  }
}
