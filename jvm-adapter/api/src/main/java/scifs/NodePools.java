package scifs;

import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.ThreadFactory;

/** Creates thread pools whose threads all run in one JVM. */
final class NodePools {
  private NodePools() {}

  static ExecutorService create(int node) {
    int processors = (Integer) Cluster.call(node, () -> Runtime.getRuntime().availableProcessors());
    ThreadFactory defaults = Executors.defaultThreadFactory();
    return Executors.newFixedThreadPool(
        processors,
        worker -> {
          Thread thread = defaults.newThread(worker);
          Cluster.place(thread, node);
          return thread;
        });
  }
}
