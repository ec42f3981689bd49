import java.util.List;
import java.util.Locale;
import java.util.concurrent.Callable;
import java.util.concurrent.CyclicBarrier;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.function.BiFunction;

/**
 * Measures how long two threads must compute between two synchronizations in order to gain, like
 * grain.c. The optional argument is the time for each measurement in milliseconds.
 */
public final class Grain {
  private static final double[] WORK_MILLIS = {0.1, 0.3, 1, 3, 10, 30, 100};
  private static final long CALIBRATION_STEPS = 20_000_000;

  /** The threads take their items from a counter, as from a queue. */
  private static final class WithLock implements Callable<Long> {
    private final long stepsPerItem;
    private final long nanos;
    private long taken;

    WithLock(long stepsPerItem, long nanos) {
      this.stepsPerItem = stepsPerItem;
      this.nanos = nanos;
    }

    @Override
    public Long call() {
      long items = 0;
      for (long start = System.nanoTime(); System.nanoTime() - start < nanos; items++) {
        synchronized (this) {
          taken++;
        }
        compute(stepsPerItem);
      }
      return items;
    }
  }

  private static final class WithBarrier implements Callable<Long> {
    private final CyclicBarrier barrier = new CyclicBarrier(2);
    private final long stepsPerItem;
    private final long nanos;
    private volatile long lastRound = Long.MAX_VALUE;

    WithBarrier(long stepsPerItem, long nanos) {
      this.stepsPerItem = stepsPerItem;
      this.nanos = nanos;
    }

    @Override
    public Long call() throws Exception {
      long round = 0;
      for (long start = System.nanoTime(); round < lastRound; barrier.await()) {
        compute(stepsPerItem);
        round++;
        if (System.nanoTime() - start >= nanos) {
          lastRound = round;
        }
      }
      return round;
    }
  }

  private static void compute(long steps) {
    long state = 1;
    for (long step = 0; step < steps; step++) {
      state = (state ^ state >>> 29) * 0x9e3779b97f4a7c15L;
    }
    // No step turns another number into zero, but the JIT cannot know that and keeps the loop.
    if (state == 0) {
      throw new AssertionError();
    }
  }

  private final ExecutorService pool = Executors.newFixedThreadPool(2);
  private final long nanos;

  private Grain(long nanos) {
    this.nanos = nanos;
  }

  private double measure(BiFunction<Long, Long, Callable<Long>> factory, double workMillis)
      throws Exception {
    long start = System.nanoTime();
    compute(CALIBRATION_STEPS);
    long steps = (long) (CALIBRATION_STEPS * workMillis * 1e6 / (System.nanoTime() - start));
    Callable<Long> worker = factory.apply(steps, nanos);
    start = System.nanoTime();
    long items = 0;
    for (Future<Long> result : pool.invokeAll(List.of(worker, worker))) {
      items += result.get();
    }
    return items * workMillis * 1e6 / (System.nanoTime() - start);
  }

  public static void main(String[] args) throws Exception {
    Grain grain = new Grain((args.length > 0 ? Long.parseLong(args[0]) : 2000) * 1_000_000);
    // These rounds let both JVMs compile the code.
    for (int round = 0; round < 2; round++) {
      grain.measure(WithLock::new, WORK_MILLIS[0]);
      grain.measure(WithBarrier::new, WORK_MILLIS[0]);
    }
    System.out.println("work (ms)   lock  barrier");
    for (double millis : WORK_MILLIS) {
      double withLock = grain.measure(WithLock::new, millis);
      double withBarrier = grain.measure(WithBarrier::new, millis);
      System.out.printf(Locale.ROOT, "%9.1f %6.2f %8.2f%n", millis, withLock, withBarrier);
    }
    grain.pool.shutdown();
  }
}
