package scifs.jvm.runtime.mirror;

import java.util.HashMap;
import java.util.IdentityHashMap;
import java.util.Map;
import jdk.internal.vm.annotation.DontInline;
import scifs.jvm.runtime.heap.Longs;
import scifs.jvm.runtime.object.SharedObject;
import scifs.jvm.runtime.type.Field;
import scifs.jvm.runtime.type.Shape;
import scifs.jvm.runtime.type.StaticFields;

/**
 * Predicts which objects other JVMs need. All methods require the heap's lock.
 *
 * <p>An <em>edge</em> is a field or a class of arrays, together with the class of what it refers
 * to. Objects stay handles until another JVM has followed an edge of their kind. From then on, all
 * are shared at once, so the number of requests depends on the program's text and not on its data.
 *
 * <p>A <em>long</em> array of references is costly to share in vain, so its edge counts as followed
 * only after many requests. A large collection that only one JVM uses thus stays local, like the
 * table in which FastQC counts sequences.
 */
final class Demand {
  private static final String ADAPTER = "scifs.jvm.";
  private static final String THREAD_LOCAL_ENTRY = "java.lang.ThreadLocal$ThreadLocalMap$Entry";

  /** Sharing this many objects takes about three times as long as a request. */
  private static final int LONG_ARRAY_ELEMENTS_MIN = 1024;

  /** This many requests take less than a tenth of a second. */
  private static final int REQUESTS_FOR_LONG_ARRAYS = 64;

  static final class Edge {
    private boolean isFollowed;

    /** The number of requests that get only the object for which they ask. */
    private int singleRequests;

    /** The addresses of the objects that were left as handles because of this edge. */
    Longs handles = new Longs();

    /** The number of handles that survived the latest collection that left any. */
    int survivors;

    boolean isWanted() {
      return isFollowed || wantsAll;
    }
  }

  /** Stands for references whose target is always needed. */
  static final Edge FOLLOWED = new Edge();

  static {
    FOLLOWED.isFollowed = true;
  }

  /** By the class of the target, and then by the field or the class of the holder. */
  private static final Map<Shape, Map<Object, Edge>> EDGES = new IdentityHashMap<>();

  private static final Map<Shape, Map<Object, Edge>> EDGES_TO_LONG_ARRAYS = new IdentityHashMap<>();

  private static boolean wantsAll;

  private Demand() {}

  /** Leaves no further object as a handle. */
  static void wantAll() {
    wantsAll = true;
  }

  static boolean wantsAll() {
    return wantsAll;
  }

  static boolean isLong(Object object) {
    return object instanceof Object[] array && array.length >= LONG_ARRAY_ELEMENTS_MIN;
  }

  /** The holder is null for an object that is shared for its own sake. */
  @DontInline
  static Edge edgeTo(Object object, Object holder, Field field) {
    // A mirror loads its copied fields at once.
    if (wantsAll || holder == null || field != null && field.isCopied) {
      return FOLLOWED;
    }
    Shape target = Shape.of(object.getClass());
    Object source = field;
    if (holder instanceof StaticFields) {
      // A class can have hundreds of constants, and few programs use just one of them.
      // Unlike the holder, the name does not keep the class from being unloaded.
      source = field.owner.getName();
    } else if (field == null) {
      source = Shape.of(holder.getClass());
    }
    boolean isLong = isLong(object);
    Map<Shape, Map<Object, Edge>> byTarget = isLong ? EDGES_TO_LONG_ARRAYS : EDGES;
    Map<Object, Edge> bySource = byTarget.get(target);
    if (bySource == null) {
      bySource = new HashMap<>();
      byTarget.put(target, bySource);
    }
    Edge edge = bySource.get(source);
    if (edge == null) {
      edge = new Edge();
      edge.singleRequests = isLong ? REQUESTS_FOR_LONG_ARRAYS : 0;
      edge.isFollowed = !isLong && isAlwaysNeeded(object, holder);
      bySource.put(source, edge);
    }
    return edge;
  }

  /** Saves the requests that nearly every program would make. */
  private static boolean isAlwaysNeeded(Object object, Object holder) {
    Class<?> type = object.getClass();
    boolean isValue =
        object instanceof Enum
            || object instanceof Boolean
            || object instanceof Character
            || object instanceof Number && type.getName().startsWith("java.lang.");
    // An object of the JDK or of the adapter is of no use without its parts.
    boolean isPart =
        type.getClassLoader() == null
            && holder instanceof SharedObject
            && !(holder instanceof StaticFields)
            && holder.getClass().getClassLoader() == null
            && !concernsOneThread(object, holder);
    return Peers.exist() && (isValue || isPart || type.getName().startsWith(ADAPTER));
  }

  /** A worker, its pool and the values of its variables are rarely used by a second JVM. */
  static boolean concernsOneThread(Object object, Object holder) {
    return object instanceof Thread
        || holder instanceof Thread
        || holder.getClass().getName().equals(THREAD_LOCAL_ENTRY);
  }

  /** Learns from a request for a handle, and returns the handles that are likely to be next. */
  static long[] afterRequest(Edge edge) {
    if (edge.singleRequests > 0) {
      edge.singleRequests--;
      return new long[0];
    }
    return follow(edge);
  }

  /** Wants all further objects that an edge leads to, and returns its existing handles. */
  static long[] follow(Edge edge) {
    long[] handles = edge.handles.toArray();
    edge.isFollowed = true;
    edge.handles = new Longs();
    return handles;
  }

  /** Empties the lists of handles, so that they can be filled with those that are still alive. */
  static void forgetHandles() {
    forgetHandles(EDGES);
    forgetHandles(EDGES_TO_LONG_ARRAYS);
    FOLLOWED.handles = new Longs();
  }

  private static void forgetHandles(Map<Shape, Map<Object, Edge>> byTarget) {
    for (Map<Object, Edge> bySource : byTarget.values()) {
      for (Edge edge : bySource.values()) {
        edge.handles = new Longs();
      }
    }
  }
}
