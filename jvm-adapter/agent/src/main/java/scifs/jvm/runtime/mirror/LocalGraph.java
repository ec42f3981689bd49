package scifs.jvm.runtime.mirror;

import static scifs.jvm.runtime.heap.Heap.U;

import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Map;
import scifs.jvm.runtime.object.Addresses;
import scifs.jvm.runtime.object.SharedObject;
import scifs.jvm.runtime.type.Field;
import scifs.jvm.runtime.type.Shape;

/**
 * The unshared objects near a handle, and the mirrors that they refer to. It is incomplete, and
 * threads may change the objects meanwhile, so it is only good for predictions. It requires the
 * heap's lock.
 */
final class LocalGraph {
  private static final int REFERENCES_MAX = 10_000;

  /** One large array must not use up the references. */
  private static final int ELEMENTS_MAX = 100;

  /** A reference to an object. The field is null for an element. */
  private record Referrer(Object holder, Field field) {}

  private final Map<Object, List<Referrer>> referrers = new IdentityHashMap<>();
  private final List<Object> mirrors = new ArrayList<>();
  private final ArrayDeque<Object> unvisited = new ArrayDeque<>();
  private final LocalGraph excluded;
  private int referenceCount;

  /**
   * Explores the graph breadth first.
   *
   * @param excluded the objects that are left out, or null
   * @param firstIndex where each array is entered, modulo its length
   */
  LocalGraph(Object start, LocalGraph excluded, int firstIndex) {
    this.excluded = excluded;
    if (mayLeadToHandle(start)) {
      referrers.put(start, new ArrayList<>());
      unvisited.add(start);
    }
    while (!unvisited.isEmpty() && referenceCount < REFERENCES_MAX) {
      Object holder = unvisited.poll();
      if (holder instanceof Object[] elements) {
        visitElements(elements, firstIndex);
      } else {
        visitFields(holder);
      }
    }
  }

  private void visitElements(Object[] elements, int firstIndex) {
    int countMax = referenceCount + ELEMENTS_MAX;
    int scannedMax = Math.min(elements.length, REFERENCES_MAX);
    for (long i = 0; i < scannedMax && referenceCount < countMax; i++) {
      add(elements[(int) ((firstIndex + i) % elements.length)], elements, null);
    }
  }

  private void visitFields(Object holder) {
    for (Field field : Shape.of(holder.getClass()).layout().fields) {
      if (field.isReference) {
        add(U.getReference(holder, field.localOffset), holder, field);
      }
    }
  }

  private void add(Object target, Object holder, Field field) {
    if (target == null) {
      return;
    }
    referenceCount++;
    if (!mayLeadToHandle(target) || excluded != null && excluded.referrers.containsKey(target)) {
      return;
    }
    if (!referrers.containsKey(target)) {
      referrers.put(target, new ArrayList<>());
      if (!Addresses.isShared(target)) {
        unvisited.add(target);
      } else if (target instanceof Object[] || !holdsOnlyValues(target)) {
        mirrors.add(target);
      }
    }
    referrers.get(target).add(new Referrer(holder, field));
  }

  /** Returns whether an object can become garbage, and the heap can hold its references. */
  private static boolean mayLeadToHandle(Object object) {
    if (!(object instanceof SharedObject) || object instanceof String || object instanceof Enum) {
      return object instanceof Object[];
    }
    Shape shape = Shape.of(object.getClass());
    for (Field field : shape.layout().fields) {
      if (field.isReference) {
        return !shape.isBound || shape.link != null;
      }
    }
    return false;
  }

  /** Recognizes mirrors such as names and keys, which cannot be part of a cycle. */
  private static boolean holdsOnlyValues(Object mirror) {
    for (Field field : Shape.of(mirror.getClass()).layout().fields) {
      if (!field.isReference) {
        continue;
      }
      Object value = U.getReference(mirror, field.localOffset);
      // Only the heap knows the value of a volatile or an unresolved reference.
      if (field.isVolatile || value == null || mayLeadToHandle(value)) {
        return false;
      }
    }
    return true;
  }

  int referenceCount() {
    return referenceCount;
  }

  boolean reachesMirror() {
    return !mirrors.isEmpty();
  }

  /** Returns the edges that are not followed yet, and lead to objects that reach a mirror. */
  List<Demand.Edge> edgesTowardsMirrors() {
    List<Demand.Edge> edges = new ArrayList<>();
    Map<Object, List<Referrer>> remaining = new IdentityHashMap<>(referrers);
    ArrayDeque<Object> targets = new ArrayDeque<>();
    for (Object mirror : mirrors) {
      for (Referrer referrer : remaining.remove(mirror)) {
        targets.add(referrer.holder);
      }
    }
    while (!targets.isEmpty()) {
      Object target = targets.poll();
      if (!remaining.containsKey(target)) {
        continue;
      }
      for (Referrer referrer : remaining.remove(target)) {
        targets.add(referrer.holder);
        Demand.Edge edge = Demand.edgeTo(target, referrer.holder, referrer.field);
        if (!edge.isWanted()) {
          edges.add(edge);
        }
      }
    }
    return edges;
  }
}
