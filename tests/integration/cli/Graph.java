import java.util.HashMap;
import java.util.Map;
import scifs.Cluster;

/** Keeps a cyclic object graph under a named root. Each run prints it and adds a node. */
public final class Graph {
  private final Map<String, Node> nodes = new HashMap<>();
  private Node last;

  private static final class Node {
    String name;
    double[] values;
    Node previous;
    Graph graph;
  }

  private Graph() {}

  public static void main(String[] args) throws InterruptedException {
    Graph graph = Cluster.bindIfAbsent("graph", new Graph());
    Thread thread = new Thread(() -> graph.add(args[0]));
    Cluster.startAt(thread, Cluster.size() - 1);
    thread.join();
    for (Node node = graph.last; node != null; node = node.previous) {
      boolean isIntact = node.graph == graph && graph.nodes.get(node.name) == node;
      System.out.println(node.name + " " + node.values[node.values.length - 1] + " " + isIntact);
    }
  }

  private synchronized void add(String name) {
    Node node = new Node();
    node.name = name;
    node.values = new double[100_000];
    node.values[node.values.length - 1] = nodes.size() + 0.5;
    node.previous = last;
    node.graph = this;
    nodes.put(name, node);
    last = node;
  }
}
