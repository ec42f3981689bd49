package bench;

import bench.libraries.JsonRoundTrip;
import bench.libraries.LuceneSearch;
import bench.libraries.MatrixProduct;
import bench.libraries.RayTracer;
import bench.libraries.SqlQueries;
import bench.libraries.WordCount;
import bench.libraries.Workload;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;

/**
 * Runs a workload for a number of rounds, and reports the first round and the median of the last
 * third. The arguments are its name, that number, and an index or a number of threads.
 */
public final class Rounds {
  static final List<String> LIBRARIES = List.of("ejml", "words", "jackson", "h2", "lucene");

  private static Workload create(String name, String argument) throws Exception {
    return switch (name) {
      case "ejml" -> new MatrixProduct();
      case "words" -> new WordCount();
      case "jackson" -> new JsonRoundTrip();
      case "h2" -> new SqlQueries();
      case "lucene" -> new LuceneSearch(Path.of(argument));
      case "raytracer" -> new RayTracer(Integer.parseInt(argument));
      default -> throw new IllegalArgumentException(name);
    };
  }

  public static void main(String[] args) throws Exception {
    int rounds = Integer.parseInt(args[1]);
    try (Workload workload = create(args[0], args[2])) {
      List<Double> times = new ArrayList<>();
      long checksum = 0;
      for (int round = 0; round < rounds; round++) {
        long start = System.nanoTime();
        long result = workload.round();
        times.add((double) (System.nanoTime() - start));
        if (round > 0 && result != checksum) {
          throw new IllegalStateException("the result of " + args[0] + " changed");
        }
        checksum = result;
      }
      int processes = workload.processes();
      double steady = Timing.median(times.subList(rounds * 2 / 3, rounds));
      new Result("first", times.get(0), checksum, processes).print();
      new Result("steady", steady, checksum, processes).print();
      Costs own = Costs.ofThisProcess();
      new Result("compiler", own.compiler() * 1e9, checksum, processes).print();
      new Result("program", own.program() * 1e9, checksum, processes).print();
    }
  }
}
