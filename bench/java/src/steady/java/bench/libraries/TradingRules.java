package bench.libraries;

import bench.SteadyRounds;
import io.jenetics.DoubleChromosome;
import io.jenetics.DoubleGene;
import io.jenetics.Genotype;
import io.jenetics.MeanAlterer;
import io.jenetics.Mutator;
import io.jenetics.Phenotype;
import io.jenetics.engine.Engine;
import io.jenetics.engine.EvolutionResult;
import java.util.Random;

/**
 * Jenetics evolves rules that trade on two moving averages of a price. It gives the pool many short
 * tasks, both to breed the rules and to test them.
 */
public final class TradingRules extends TaskWorkload {
  private static final int PRICES = 200_000;
  private static final int POPULATION = 200;
  private static final int GENERATIONS = 5;
  private static final double ALTERATION_PROBABILITY = 0.5;
  private static final double MIN_WEIGHT = 0.001;
  private static final double MAX_WEIGHT = 0.5;

  /** Only two genes matter. The others make it likely that a generation changes every rule. */
  private static final int GENES = 8;

  private final double[] prices = new double[PRICES];
  private final Engine<DoubleGene, Double> engine;

  private TradingRules() {
    Random random = new Random(1);
    for (int i = 1; i < PRICES; i++) {
      prices[i] = prices[i - 1] + random.nextGaussian();
    }
    engine =
        Engine.builder(this::profit, DoubleChromosome.of(MIN_WEIGHT, MAX_WEIGHT, GENES))
            .populationSize(POPULATION)
            .alterers(
                new Mutator<>(ALTERATION_PROBABILITY), new MeanAlterer<>(ALTERATION_PROBABILITY))
            .executor(pool())
            .build();
  }

  /** Repeats the round for the number of seconds in the argument. */
  public static void main(String[] args) throws Exception {
    SteadyRounds.run(new TradingRules(), Integer.parseInt(args[0]));
  }

  /**
   * The threads of Jenetics draw random numbers in any order, so each round finds other rules. The
   * round therefore tests its best rule again, and the checksum covers only the amount of work.
   */
  @Override
  public long round() {
    EvolutionResult<DoubleGene, Double> last =
        engine.stream().limit(GENERATIONS).reduce((earlier, later) -> later).orElseThrow();
    Phenotype<DoubleGene, Double> best = last.bestPhenotype();
    if (best.fitness() != profit(best.genotype())) {
      throw new IllegalStateException("the best rule has the wrong fitness: " + best);
    }
    return last.generation() * last.population().size();
  }

  /** Follows the trend, with a position between -1 and 1, and returns the gain. */
  private double profit(Genotype<DoubleGene> rule) {
    double fastWeight = rule.chromosome().get(0).doubleValue();
    double slowWeight = rule.chromosome().get(1).doubleValue() / 10;
    double fastAverage = 0;
    double slowAverage = 0;
    double profit = 0;
    for (int i = 1; i < prices.length; i++) {
      double trend = fastAverage - slowAverage;
      double position = trend / (1 + Math.abs(trend));
      profit += position * (prices[i] - prices[i - 1]);
      fastAverage += fastWeight * (prices[i] - fastAverage);
      slowAverage += slowWeight * (prices[i] - slowAverage);
    }
    return profit;
  }
}
