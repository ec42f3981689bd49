package bench.libraries;

import bench.SteadyRounds;
import java.util.Arrays;
import java.util.Random;
import java.util.stream.LongStream;
import smile.base.cart.SplitRule;
import smile.classification.RandomForest;
import smile.data.DataFrame;
import smile.data.formula.Formula;
import smile.data.vector.IntVector;

/** Smile trains the trees of a random forest in a parallel stream, all on the same table. */
public final class ForestTraining extends Workload {
  private static final String LABEL = "label";
  private static final int ROWS = 12_000;
  private static final int FEATURES = 20;
  private static final int TREES = 16;
  private static final int FEATURES_PER_SPLIT = 4;
  private static final int MAX_DEPTH = 20;
  private static final int MAX_LEAVES = 500;
  private static final int MIN_ROWS_PER_LEAF = 5;
  private static final int PREDICTIONS = 200;

  /** Smile ignores seeds below this one. */
  private static final long FIRST_SEED = 2;

  private final DataFrame table;

  /** Generates rows whose label depends on three of the features, and on noise. */
  private ForestTraining() {
    Random random = new Random(1);
    double[][] rows = new double[ROWS][FEATURES];
    int[] labels = new int[ROWS];
    for (int i = 0; i < ROWS; i++) {
      double[] row = rows[i];
      Arrays.setAll(row, feature -> random.nextGaussian());
      double signal = row[0] * row[1] + row[2];
      labels[i] = signal > random.nextGaussian() / 2 ? 1 : 0;
    }
    table = DataFrame.of(rows).merge(IntVector.of(LABEL, labels));
  }

  /** Repeats the round for the number of seconds in the argument. */
  public static void main(String[] args) throws Exception {
    SteadyRounds.run(new ForestTraining(), Integer.parseInt(args[0]));
  }

  @Override
  public long round() {
    RandomForest forest = train();
    long checksum = 0;
    for (int row = 0; row < PREDICTIONS; row++) {
      checksum = checksum * 31 + forest.predict(table.get(row));
    }
    return checksum;
  }

  private RandomForest train() {
    // With a seed for each tree, the forest does not depend on which thread trains which tree.
    LongStream seeds = LongStream.range(FIRST_SEED, FIRST_SEED + TREES);
    return RandomForest.fit(
        Formula.lhs(LABEL),
        table,
        TREES,
        FEATURES_PER_SPLIT,
        SplitRule.GINI,
        MAX_DEPTH,
        MAX_LEAVES,
        MIN_ROWS_PER_LEAF,
        /* subsample= */ 1.0,
        /* classWeight= */ null,
        seeds);
  }
}
