package bench.libraries;

import bench.SteadyRounds;
import org.apache.commons.math3.linear.MatrixUtils;
import org.apache.commons.math3.linear.RealMatrix;
import org.apache.commons.math3.random.CorrelatedRandomVectorGenerator;
import org.apache.commons.math3.random.GaussianRandomGenerator;
import org.apache.commons.math3.random.RandomVectorGenerator;
import org.apache.commons.math3.random.Well19937c;
import org.apache.commons.math3.stat.descriptive.DescriptiveStatistics;
import org.apache.commons.math3.util.FastMath;

/** Commons Math simulates the losses of a portfolio. The tasks share only a covariance matrix. */
public final class ValueAtRisk extends TaskWorkload {
  private static final int TASKS = 16;
  private static final int SCENARIOS_PER_TASK = 8000;
  private static final int ASSETS = 60;
  private static final double VARIANCE = 1e-4;
  private static final double CORRELATION_OF_NEIGHBOURS = 0.7;
  private static final double RANK_THRESHOLD = 1e-12;
  private static final double PERCENTILE = 99;

  private final RealMatrix covariance = MatrixUtils.createRealMatrix(ASSETS, ASSETS);

  private ValueAtRisk() {
    for (int row = 0; row < ASSETS; row++) {
      for (int column = 0; column < ASSETS; column++) {
        double correlation = FastMath.pow(CORRELATION_OF_NEIGHBOURS, Math.abs(row - column));
        covariance.setEntry(row, column, VARIANCE * correlation);
      }
    }
  }

  /** Repeats the round for the number of seconds in the argument. */
  public static void main(String[] args) throws Exception {
    SteadyRounds.run(new ValueAtRisk(), Integer.parseInt(args[0]));
  }

  @Override
  public long round() throws Exception {
    return runTasks(TASKS, this::simulate);
  }

  private long simulate(int seed) {
    GaussianRandomGenerator noise = new GaussianRandomGenerator(new Well19937c(seed));
    RandomVectorGenerator scenarios =
        new CorrelatedRandomVectorGenerator(covariance, RANK_THRESHOLD, noise);
    DescriptiveStatistics losses = new DescriptiveStatistics();
    for (int i = 0; i < SCENARIOS_PER_TASK; i++) {
      losses.addValue(loss(scenarios.nextVector()));
    }
    return Double.doubleToLongBits(losses.getPercentile(PERCENTILE));
  }

  /** Returns the loss of a portfolio that has invested one unit in each asset. */
  private static double loss(double[] logReturns) {
    double loss = 0;
    for (double logReturn : logReturns) {
      loss += 1 - FastMath.exp(logReturn);
    }
    return loss;
  }
}
