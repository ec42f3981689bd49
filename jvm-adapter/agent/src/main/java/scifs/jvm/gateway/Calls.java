package scifs.jvm.gateway;

import java.lang.ref.Reference;
import java.lang.reflect.Array;
import java.util.List;
import java.util.concurrent.Callable;
import scifs.jvm.job.Job;
import scifs.jvm.patch.Intercept;
import scifs.jvm.runtime.Native;
import scifs.jvm.runtime.barrier.Elements;
import scifs.jvm.runtime.heap.Header;
import scifs.jvm.runtime.object.Addresses;
import scifs.jvm.runtime.object.Marks;
import scifs.jvm.runtime.type.Shape;

/**
 * Implements {@code Cluster.callAt} as a forwarded call, and finds the JVM that is near an object.
 */
public final class Calls {
  /** The ID of each rank's node, once it has been needed. */
  private static volatile int[] nodeIds;

  private Calls() {}

  @Intercept("scifs/Cluster.call(")
  public static Object call(int rank, Callable<?> task) {
    if (rank != Job.rank()) {
      ClassLoader loader = Thread.currentThread().getContextClassLoader();
      return Lines.callStatic(Job.node(rank), Calls.class, "runAsProxy", task, loader);
    }
    try {
      return task.call();
    } catch (Exception e) {
      throw Callee.rethrow(e);
    }
  }

  static Object runAsProxy(Callable<?> task, ClassLoader loader) throws Exception {
    Thread proxy = Thread.currentThread();
    ClassLoader own = proxy.getContextClassLoader();
    proxy.setContextClassLoader(loader);
    try {
      return task.call();
    } finally {
      proxy.setContextClassLoader(own);
    }
  }

  @Intercept("scifs/Cluster.locate")
  public static int locate(Object object) {
    long address = Addresses.find(object);
    if (!Addresses.isShared(object) || Job.size() == 1) {
      return Job.rank();
    }
    int[] holders = holdersOf(object, address);
    Reference.reachabilityFence(object);
    int[] ids = nodeIds();
    for (int holder : holders) {
      // A node can have several JVMs, or none. The search starts with this one.
      for (int step = 0; step < ids.length; step++) {
        int rank = (Job.rank() + step) % ids.length;
        if (ids[rank] == holder) {
          return rank;
        }
      }
    }
    return Job.rank();
  }

  /** Leaves out the header of an array, because every JVM with a mirror has read it. */
  private static int[] holdersOf(Object object, long address) {
    if (object.getClass().isArray()) {
      long bytes = (long) Array.getLength(object) << Shape.of(object.getClass()).elementShift;
      if (bytes > 0) {
        return Native.holders(Elements.data(object, Marks.ofArray(object)), bytes);
      }
    }
    return Native.holders(address, Header.BYTES);
  }

  private static int[] nodeIds() {
    if (nodeIds == null) {
      List<Integer> found = Job.callEverywhere(() -> Native.nodeId());
      int[] ids = new int[found.size()];
      for (int rank = 0; rank < ids.length; rank++) {
        ids[rank] = found.get(rank);
      }
      nodeIds = ids;
    }
    return nodeIds;
  }
}
