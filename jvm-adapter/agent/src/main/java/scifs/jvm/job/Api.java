package scifs.jvm.job;

import scifs.jvm.patch.Intercept;
import scifs.jvm.runtime.Native;
import scifs.jvm.runtime.mirror.Coherence;
import scifs.jvm.runtime.mirror.NamedObjects;
import scifs.jvm.runtime.monitor.ThreadContext;

/** Implements {@code scifs.Cluster}. */
public final class Api {
  private Api() {}

  @Intercept("scifs/Cluster.node")
  public static int node() {
    return Job.rank();
  }

  @Intercept("scifs/Cluster.size")
  public static int size() {
    return Job.size();
  }

  @Intercept("scifs/Cluster.replicas")
  public static int replicas() {
    return Native.replicas();
  }

  @Intercept("scifs/Cluster.sync")
  public static void sync() {
    Coherence.publish();
    Native.sync();
  }

  @Intercept("scifs/Cluster.isRestartable")
  public static boolean isRestartable() {
    return Native.isRestartable();
  }

  @Intercept("scifs/Cluster.saveState")
  public static void saveState() {
    Checkpoints.take();
  }

  @Intercept("scifs/Cluster.start(")
  public static void start(Thread thread, int node) {
    ThreadContext context = ThreadContext.of(thread);
    context.requestedNode = node;
    try {
      thread.start();
    } finally {
      context.requestedNode = -1;
    }
  }

  @Intercept("scifs/Cluster.place")
  public static void place(Thread thread, int node) {
    ThreadContext.of(thread).requestedNode = node;
  }

  @Intercept("scifs/Cluster.exchange")
  public static Object exchange(String name, Object value, boolean replace) {
    String root = "java root " + name;
    if (replace || value != null) {
      NamedObjects.bind(root, value, replace);
    }
    return replace ? value : NamedObjects.lookup(root);
  }
}
