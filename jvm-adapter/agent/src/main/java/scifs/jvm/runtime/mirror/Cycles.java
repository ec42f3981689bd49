package scifs.jvm.runtime.mirror;

import java.util.Map;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.heap.Longs;
import scifs.jvm.runtime.object.Marks;

/**
 * Makes cycles of garbage collectable that pass through a handle.
 *
 * <p>A handle retains its object, and thus the mirrors that the object reaches. Those are roots, so
 * if one refers back to the handle, neither collector can tell that both are garbage. The shared
 * heap's collector can once the whole cycle is shared. Sharing is correct for live objects too, but
 * costs room and time, so it is limited to the edges whose handles pile up, and to the paths from
 * these to mirrors. Only the collector's thread uses this class.
 */
final class Cycles {
  /** Only a few of an edge's handles may be in cycles, so small graphs get many samples. */
  private static final int SAMPLES_MAX = 256;

  private static final int REFERENCES_PER_EDGE_MAX = 30_000;

  /** One collection shares about this much at most, to leave room for the program. */
  private static final long STEP_BYTES = Heap.capacityBytes() / 8;

  /** The handles that were created before their edges were found to lead to mirrors. */
  private static final Longs BACKLOG = new Longs();

  /** The heap may have no room left for sharing by the next collection. */
  private static boolean isFillingFast;

  private static long randomCount;

  private Cycles() {}

  /** Must be called at the start of a collection, before the mirrors are made weak. */
  static void prepareCollection() {
    isFillingFast = Mirrors.bytes() > STEP_BYTES;
    shareBacklog();
  }

  /** Examines the edges that have more surviving handles than after the previous collection. */
  static void detect() {
    try {
      examineGrowingEdges();
    } catch (OutOfMemoryError e) {
      // The program may recover from this, and the next collection tries again.
    }
  }

  private static void examineGrowingEdges() {
    synchronized (Heap.LOCK) {
      for (Map.Entry<Demand.Edge, Longs> entry : Exports.survivingHandles().entrySet()) {
        Demand.Edge edge = entry.getKey();
        Longs handles = entry.getValue();
        // The first survivors may be a fixed set, such as the states of worker threads.
        boolean isTooEarly = edge.survivors == 0 && !isFillingFast;
        if (!isTooEarly && handles.size() > Math.max(1, edge.survivors)) {
          examine(edge, handles.toArray());
        }
        edge.survivors = handles.size();
      }
    }
  }

  private static void examine(Demand.Edge edge, long[] handles) {
    int samples = Math.min(SAMPLES_MAX, handles.length);
    int references = 0;
    for (int i = 0; i < samples && references < REFERENCES_PER_EDGE_MAX; i++) {
      int sample = random() % handles.length;
      int other = (sample + 1 + random() % (handles.length - 1)) % handles.length;
      // What both handles reach, such as their server or its configuration, does not pile up.
      LocalGraph common = new LocalGraph(Mirrors.peek(handles[other]), null, random());
      LocalGraph own = new LocalGraph(Mirrors.peek(handles[sample]), common, random());
      references += common.referenceCount() + own.referenceCount();
      if (own.reachesMirror()) {
        follow(edge);
        for (Demand.Edge next : own.edgesTowardsMirrors()) {
          follow(next);
        }
      }
    }
  }

  private static int random() {
    return Marks.mix(++randomCount) & Integer.MAX_VALUE;
  }

  private static void follow(Demand.Edge edge) {
    for (long address : Demand.follow(edge)) {
      BACKLOG.add(address);
    }
  }

  /** Shares the backlog in growing portions, because the size of what it refers to is unknown. */
  private static void shareBacklog() {
    long sharedBytes = 0;
    int portion = 1;
    boolean hasRoom = true;
    while (hasRoom && BACKLOG.size() > 0 && sharedBytes < STEP_BYTES) {
      long bytesBefore = Mirrors.bytes();
      wantFromBacklog(portion);
      hasRoom = Publication.attempt();
      sharedBytes += Math.max(0, Mirrors.bytes() - bytesBefore);
      portion *= 2;
    }
  }

  private static void wantFromBacklog(int count) {
    synchronized (Heap.LOCK) {
      int wanted = 0;
      while (wanted < count && BACKLOG.size() > 0) {
        long address = BACKLOG.removeLast();
        // The handle may have been shared or released, and another one may have its address.
        if (Exports.isRetainedHandle(address) && Exports.edgeOf(address).isWanted()) {
          Naming.wantHandle(address);
          wanted++;
        }
      }
    }
  }
}
