package scifs.jvm.job;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.Arrays;
import org.junit.jupiter.api.Test;
import scifs.jvm.job.TaskPolicy.Kind;
import scifs.jvm.job.TaskPolicy.Task;
import scifs.jvm.job.TaskPolicy.Usage;

/** Replays traces of tasks on simulated machines, in steps of a millisecond. */
class TaskPolicyTest {
  private static final long MILLI = 1_000_000;
  private static final int[] TWO_SMALL = {1, 1};
  private static final int[] EIGHT_LARGE = {32, 32, 32, 32, 32, 32, 32, 32};

  /** Equal tasks. Away from home, each first waits for its data for some time. */
  private record Trace(int tasks, int cpuMillis, int stallMillis, long handovers) {
    Trace(int tasks, int cpuMillis, int stallMillis) {
      this(tasks, cpuMillis, stallMillis, 0);
    }
  }

  /** A pool on rank 0 with a full queue. The tasks of a rank share its processors fairly. */
  private static final class Pool {
    private final int[] processors;
    private final TaskPolicy policy;
    private final Kind kind = new Kind();
    private final SimulatedWorker[] workers;
    private long now;
    private int unstarted;
    private int unfinished;
    int tasksAway;

    Pool(int[] processors) {
      this(processors, Arrays.stream(processors).sum());
    }

    Pool(int[] processors, int size) {
      this.processors = processors;
      policy = new TaskPolicy(processors, 0);
      workers = new SimulatedWorker[size];
      Arrays.setAll(workers, index -> new SimulatedWorker());
    }

    /** Returns the speed-up over running all tasks at home. */
    double run(Trace trace) {
      long start = now;
      tasksAway = 0;
      unstarted = unfinished = trace.tasks;
      while (unfinished > 0) {
        int[] load = new int[processors.length];
        for (SimulatedWorker worker : workers) {
          worker.findWork(trace);
          if (worker.isComputing()) {
            load[worker.rank]++;
          }
        }
        now += MILLI;
        for (SimulatedWorker worker : workers) {
          worker.advance(trace, load);
        }
      }
      int parallel = Math.min(processors[0], workers.length);
      return (double) trace.tasks * trace.cpuMillis * MILLI / parallel / (now - start);
    }

    private final class SimulatedWorker {
      private Task task;
      private int rank = TaskPolicy.WAIT;
      private int previousRank;
      private int stallMillis;
      private long cpuNanos;

      boolean isComputing() {
        return rank != TaskPolicy.WAIT && stallMillis == 0;
      }

      void findWork(Trace trace) {
        if (task == null && unstarted > 0) {
          unstarted--;
          task = new Task(kind, now);
        }
        if (task != null && rank == TaskPolicy.WAIT) {
          rank = policy.place(task, previousRank, now);
          cpuNanos = 0;
          if (rank > 0) {
            previousRank = rank;
            stallMillis = trace.stallMillis;
            tasksAway++;
          }
        }
      }

      void advance(Trace trace, int[] load) {
        if (!isComputing()) {
          stallMillis = Math.max(0, stallMillis - 1);
          return;
        }
        cpuNanos += MILLI * Math.min(processors[rank], load[rank]) / load[rank];
        long total = trace.cpuMillis * MILLI;
        Usage usage = new Usage(cpuNanos, trace.handovers * cpuNanos / total);
        if (cpuNanos >= total) {
          policy.finish(task, usage, now);
          task = null;
          rank = TaskPolicy.WAIT;
          unfinished--;
        } else if (rank == 0) {
          policy.observe(task, usage, false, now);
        }
      }
    }
  }

  private static void assertAtLeast(double least, double actual) {
    assertTrue(actual >= least, () -> actual + " is less than " + least);
  }

  @Test
  void longTasksUseAllMachines() {
    assertAtLeast(1.9, new Pool(TWO_SMALL).run(new Trace(600, 100, 2)));
    assertAtLeast(7.4, new Pool(EIGHT_LARGE).run(new Trace(51_200, 100, 2)));
  }

  @Test
  void machinesOfDifferentSizesGetTheirShares() {
    assertAtLeast(9, new Pool(new int[] {4, 32, 4}).run(new Trace(8000, 100, 2)));
  }

  @Test
  void tasksThatLastForTheWholeJobLeaveToo() {
    assertAtLeast(7.8, new Pool(EIGHT_LARGE).run(new Trace(256, 30_000, 100)));
  }

  @Test
  void shortTasksStayHomeAndLoseNothing() {
    Pool pool = new Pool(TWO_SMALL);
    assertAtLeast(0.99, pool.run(new Trace(5000, 2, 2)));
    assertEquals(0, pool.tasksAway);
  }

  @Test
  void tasksWithManyCallsForRankZeroStayHome() {
    Pool pool = new Pool(TWO_SMALL);
    pool.run(new Trace(100, 100, 200, 1000));
    assertEquals(0, pool.tasksAway);
  }

  @Test
  void noTaskLeavesWhileAProcessorAtHomeIsFree() {
    Pool pool = new Pool(EIGHT_LARGE, 32);
    pool.run(new Trace(1000, 100, 2));
    assertEquals(0, pool.tasksAway);
  }

  @Test
  void tasksLeaveOnceTheyHaveBecomeLong() {
    Pool pool = new Pool(TWO_SMALL);
    pool.run(new Trace(5000, 1, 2));
    assertAtLeast(1.9, pool.run(new Trace(600, 100, 2)));
  }

  @Test
  void tasksReturnOnceTheyHaveBecomeShort() {
    Pool pool = new Pool(TWO_SMALL);
    pool.run(new Trace(100, 100, 2));
    pool.run(new Trace(100, 1, 2));
    pool.run(new Trace(1000, 1, 2));
    assertEquals(0, pool.tasksAway);
  }

  /** Each round waits for its slowest task. */
  private static double runRounds(Pool pool, int rounds, int stallMillis) {
    double slowDown = 0;
    for (int round = 0; round < rounds; round++) {
      slowDown += 1 / pool.run(new Trace(2, 20, stallMillis));
    }
    return rounds / slowDown;
  }

  @Test
  void tasksThatSlowTheJobDownStopLeaving() {
    assertAtLeast(0.9, runRounds(new Pool(TWO_SMALL), 4000, 200));
  }

  @Test
  void tasksThatHaveStoppedTryAgainLater() {
    Pool pool = new Pool(TWO_SMALL);
    runRounds(pool, 100, 200);
    assertTrue(pool.kind.isStopped());
    runRounds(pool, 1000, 1);
    assertFalse(pool.kind.isStopped());
    assertAtLeast(1.8, runRounds(pool, 100, 1));
  }

  @Test
  void slowFirstTripIsForgiven() {
    Pool pool = new Pool(TWO_SMALL);
    runRounds(pool, 10, 0);
    runRounds(pool, 1, 5000);
    assertAtLeast(1.8, runRounds(pool, 100, 1));
  }

  @Test
  void outageKeepsTheTasksHomeForLessThanAMinute() {
    Pool pool = new Pool(TWO_SMALL);
    runRounds(pool, 100, 1);
    runRounds(pool, 1, 300_000);
    runRounds(pool, 1400, 1);
    assertAtLeast(1.8, runRounds(pool, 100, 1));
  }

  @Test
  void blockedTaskDoesNotHoldTheOthersBack() {
    TaskPolicy policy = new TaskPolicy(TWO_SMALL, 0);
    Kind kind = new Kind();
    Task first = new Task(kind, 0);
    Task second = new Task(kind, 0);
    assertEquals(0, policy.place(first, 0, 0));
    assertEquals(TaskPolicy.WAIT, policy.place(second, 0, 0));
    policy.observe(first, new Usage(MILLI, 0), true, 20 * MILLI);
    assertEquals(0, policy.place(second, 0, 20 * MILLI));
  }

  @Test
  void finishedTaskCorrectsWhatItsBeginningHasSuggested() {
    TaskPolicy policy = new TaskPolicy(TWO_SMALL, 0);
    Kind kind = new Kind();
    Task first = new Task(kind, 0);
    policy.place(first, 0, 0);
    policy.observe(first, new Usage(40 * MILLI, 0), true, 50 * MILLI);
    assertFalse(kind.isShort());
    policy.finish(first, new Usage(100 * MILLI, 2000), 110 * MILLI);
    assertTrue(kind.isShort());
  }

  @Test
  void taskAtABarrierKeepsItsProcessor() {
    TaskPolicy policy = new TaskPolicy(TWO_SMALL, 0);
    Kind kind = new Kind();
    Task first = new Task(kind, 0);
    assertEquals(0, policy.place(first, 0, 0));
    policy.observe(first, new Usage(TaskPolicy.PHASE_NANOS, 0), true, 70 * MILLI);
    assertEquals(1, policy.place(new Task(kind, 0), 0, 70 * MILLI));
  }

  @Test
  void callerOfAStreamKeepsItsProcessorBetweenTwoParts() {
    TaskPolicy policy = new TaskPolicy(TWO_SMALL, 0);
    Kind kind = new Kind();
    Task first = new Task(kind, 0);
    policy.startInCaller(first, 0);
    policy.finish(first, new Usage(500 * MILLI, 0), 500 * MILLI);
    assertEquals(1, policy.place(new Task(kind, 0), 0, 500 * MILLI));
  }

  @Test
  void waitEndsEvenIfTheFirstTaskDoesNotAdvance() {
    TaskPolicy policy = new TaskPolicy(TWO_SMALL, 0);
    Kind kind = new Kind();
    policy.place(new Task(kind, 0), 0, 0);
    assertEquals(0, policy.place(new Task(kind, 0), 0, TaskPolicy.WAIT_NANOS_MAX));
  }
}
