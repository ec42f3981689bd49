package bench.libraries;

import bench.SteadyRounds;
import java.util.ArrayList;
import java.util.List;
import java.util.stream.Stream;
import org.chocosolver.solver.Model;
import org.chocosolver.solver.Solver;
import org.chocosolver.solver.search.strategy.Search;
import org.chocosolver.solver.variables.IntVar;

/**
 * Choco searches for a short ruler on which no two pairs of marks have the same distance. As in a
 * portfolio of solvers, the main thread builds a model for each thread of the pool.
 */
public final class GolombRulers extends TaskWorkload {
  private static final int MARKS = 12;
  private static final int MAX_LENGTH = 150;
  private static final int SEARCH_NODES = 2000;

  private GolombRulers() {}

  /** Repeats the round for the number of seconds in the argument. */
  public static void main(String[] args) throws Exception {
    SteadyRounds.run(new GolombRulers(), Integer.parseInt(args[0]));
  }

  @Override
  public long round() throws Exception {
    List<Solver> solvers = Stream.generate(GolombRulers::newSolver).limit(THREADS).toList();
    return runTasks(THREADS, index -> search(solvers.get(index)));
  }

  private static Solver newSolver() {
    Model model = new Model();
    IntVar[] marks = model.intVarArray("mark", MARKS, 0, MAX_LENGTH, /* boundedDomain= */ false);
    model.arithm(marks[0], "=", 0).post();
    List<IntVar> distances = new ArrayList<>();
    for (int left = 0; left < MARKS; left++) {
      for (int right = left + 1; right < MARKS; right++) {
        IntVar distance = model.intVar(1, MAX_LENGTH, /* boundedDomain= */ false);
        model.arithm(marks[right], "-", marks[left], "=", distance).post();
        distances.add(distance);
      }
    }
    model.allDifferent(distances.toArray(IntVar[]::new), "BC").post();
    model.setObjective(Model.MINIMIZE, marks[MARKS - 1]);
    Solver solver = model.getSolver();
    solver.setSearch(Search.inputOrderLBSearch(marks));
    solver.limitNode(SEARCH_NODES);
    return solver;
  }

  /** Returns a checksum of the lengths of ever shorter rulers, and of the number of dead ends. */
  private static long search(Solver solver) {
    long checksum = 0;
    while (solver.solve()) {
      checksum = checksum * 31 + solver.getBestSolutionValue().longValue();
    }
    return checksum * 31 + solver.getFailCount();
  }
}
