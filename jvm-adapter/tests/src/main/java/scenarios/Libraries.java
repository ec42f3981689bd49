package scenarios;

import static programs.Suite.compute;
import static programs.Suite.print;
import static programs.Suite.remotely;

import java.util.List;
import org.apache.commons.math3.linear.Array2DRowRealMatrix;
import org.apache.commons.math3.linear.BlockRealMatrix;
import org.apache.commons.math3.linear.LUDecomposition;
import org.apache.commons.math3.linear.OpenMapRealMatrix;
import org.apache.commons.math3.linear.RealMatrix;
import org.jgrapht.Graph;
import org.jgrapht.alg.connectivity.ConnectivityInspector;
import org.jgrapht.alg.shortestpath.DijkstraShortestPath;
import org.jgrapht.graph.DefaultWeightedEdge;
import org.jgrapht.graph.SimpleWeightedGraph;
import programs.Suite;

/** Third-party data structures that are built on one thread and changed on another. */
public final class Libraries {
  public static void main(String[] args) throws Exception {
    Suite.run(Libraries.class, args);
  }

  public static void graph() {
    Graph<String, DefaultWeightedEdge> graph = new SimpleWeightedGraph<>(DefaultWeightedEdge.class);
    for (int i = 0; i < 100; i++) {
      graph.addVertex("v" + i);
      if (i > 0) {
        graph.setEdgeWeight(graph.addEdge("v" + (i - 1), "v" + i), 1 + i % 3);
      }
    }
    print(compute(() -> DijkstraShortestPath.findPathBetween(graph, "v0", "v99").getWeight()));
    DefaultWeightedEdge shortcut =
        compute(() -> {
          graph.removeVertex("v50");
          graph.addVertex("island");
          return graph.addEdge("v2", "v97");
        });
    graph.setEdgeWeight(shortcut, 0.5);
    var path = compute(() -> DijkstraShortestPath.findPathBetween(graph, "v0", "v99"));
    print(path.getVertexList(), path.getWeight(), path.getEdgeList().get(2) == shortcut);
    print(graph.edgeSet().size(), new ConnectivityInspector<>(graph).connectedSets().size());
  }

  public static void matrices() {
    int size = 60;
    for (RealMatrix matrix :
        List.of(
            new Array2DRowRealMatrix(size, size),
            new BlockRealMatrix(size, size),
            new OpenMapRealMatrix(size, size))) {
      for (int i = 0; i < size; i++) {
        matrix.setEntry(i, i, 2);
        matrix.addToEntry(i, (i * 7 + 1) % size, 0.5);
      }
      remotely(() -> matrix.setRow(3, matrix.getRowVector(3).mapAdd(0.25).toArray()));
      LUDecomposition decomposition = compute(() -> new LUDecomposition(matrix));
      RealMatrix inverse = decomposition.getSolver().getInverse();
      print(
          matrix.getClass().getSimpleName(),
          matrix.getTrace(),
          decomposition.getDeterminant(),
          compute(() -> matrix.multiply(inverse).getNorm()));
    }
  }
}
