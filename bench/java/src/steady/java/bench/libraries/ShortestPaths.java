package bench.libraries;

import bench.SteadyRounds;
import java.util.SplittableRandom;
import org.jgrapht.Graph;
import org.jgrapht.Graphs;
import org.jgrapht.alg.interfaces.ShortestPathAlgorithm.SingleSourcePaths;
import org.jgrapht.alg.shortestpath.DijkstraShortestPath;
import org.jgrapht.graph.DefaultWeightedEdge;
import org.jgrapht.graph.SimpleWeightedGraph;

/** JGraphT finds the distances from one town to all others. Every task reads the same road map. */
public final class ShortestPaths extends TaskWorkload {
  private static final int TASKS = 32;
  private static final int TOWNS = 20_000;
  private static final int SHORTCUTS_PER_TOWN = 3;
  private static final int MAX_TOWNS_SKIPPED = 300;
  private static final int MAX_ROAD_LENGTH = 100;

  private final Graph<Integer, DefaultWeightedEdge> roads =
      new SimpleWeightedGraph<>(DefaultWeightedEdge.class);

  /** Connects the towns in a ring, so that each can be reached, and adds shortcuts. */
  private ShortestPaths() {
    SplittableRandom random = new SplittableRandom(1);
    for (int town = 0; town < TOWNS; town++) {
      addRoad(town, town + 1, random);
      for (int i = 0; i < SHORTCUTS_PER_TOWN; i++) {
        addRoad(town, town + 1 + random.nextInt(MAX_TOWNS_SKIPPED), random);
      }
    }
  }

  /** Repeats the round for the number of seconds in the argument. */
  public static void main(String[] args) throws Exception {
    SteadyRounds.run(new ShortestPaths(), Integer.parseInt(args[0]));
  }

  private void addRoad(int from, int to, SplittableRandom random) {
    Graphs.addEdgeWithVertices(roads, from, to % TOWNS, 1 + random.nextInt(MAX_ROAD_LENGTH));
  }

  @Override
  public long round() throws Exception {
    return runTasks(TASKS, index -> totalDistanceFrom(index * (TOWNS / TASKS)));
  }

  private long totalDistanceFrom(int source) {
    SingleSourcePaths<Integer, DefaultWeightedEdge> paths =
        new DijkstraShortestPath<>(roads).getPaths(source);
    long total = 0;
    for (int town = 0; town < TOWNS; town++) {
      total += (long) paths.getWeight(town);
    }
    return total;
  }
}
