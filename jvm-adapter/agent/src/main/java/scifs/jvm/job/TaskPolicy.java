package scifs.jvm.job;

import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;

/**
 * Decides in which JVM each task of this JVM's pools runs. It reads no clock and knows no threads,
 * and its caller must serialize the calls.
 *
 * <p>A task leaves only if the processors at home are busy, and if the tasks of its {@link Kind}
 * have been long there. Each kind also has an account, which compares the work of its tasks with
 * the work that they would have done at home in the same time. They stay home while that is empty.
 */
final class TaskPolicy {
  /** The result of {@link #place} for a task that must ask again a little later. */
  static final int WAIT = -1;

  /** A shorter task stays home. Its trip would cost about a fifth of this. */
  static final long LONG_NANOS = 5_000_000;

  /** Any code is slow at first, so a kind runs at home for this long before it is judged. */
  static final long WARM_UP_NANOS = 400_000_000;

  /** A task that blocks after this much work is probably waiting for the others at a barrier. */
  static final long PHASE_NANOS = 50_000_000;

  /** This ends the wait for a warm-up that does not advance. */
  static final long WAIT_NANOS_MAX = 5_000_000_000L;

  /** Each processor at home may lose this much time before a kind stops leaving. */
  static final long ALLOWANCE_NANOS = 1_000_000_000;

  /**
   * A kind that has stopped saves up for another attempt with one part in this many of its work.
   */
  static final int WORK_PER_SAVING = 32;

  /**
   * This many trips of a kind to each processor are slow, because its JVM must load, fetch and
   * compile what they need.
   */
  static final int COLD_TRIPS = 16;

  /** For each processor at home, this much of the losses of all cold trips is forgiven. */
  static final long CREDIT_NANOS = 8_000_000_000L;

  /** This is the time of a call or a hand-over between two JVMs. */
  private static final long HANDOVER_NANOS = 200_000;

  /** The same work takes more CPU time on shared objects, so only this part of that counts. */
  private static final double USEFUL_SHARE = 0.85;

  /** The latest task has one part in this many of the average length. */
  private static final int TASKS_PER_AVERAGE = 8;

  /** What a task has done so far. Its hand-overs would cross JVMs if it left. */
  record Usage(long cpuNanos, long handovers) {
    static final Usage NONE = new Usage(0, 0);

    Usage minus(Usage earlier) {
      return new Usage(cpuNanos - earlier.cpuNanos, handovers - earlier.handovers);
    }

    private long length() {
      return Math.max(0, cpuNanos - handovers * HANDOVER_NANOS);
    }
  }

  /** The tasks that run the same code, in any pool. */
  static final class Kind {
    private static final long UNKNOWN = -1;

    /** The average length of the tasks at home. */
    private long length = UNKNOWN;

    private int samples;

    private long warmUpNanos;

    /** The losses that have not been made up for, in nanoseconds of one processor. */
    private long debt;

    private boolean isStopped;

    /** The number of times that it has stopped since it last had no debt. */
    private int stops;

    /** The thread that starts a stream runs some of these tasks, and cannot leave. */
    private boolean hasCaller;

    private long departures;
    private long returns;

    boolean isShort() {
      return length != UNKNOWN && length < LONG_NANOS;
    }

    boolean isStopped() {
      return isStopped;
    }

    /** Learns from a task that has run at home. */
    void learn(Usage usage) {
      samples = Math.min(samples + 1, TASKS_PER_AVERAGE);
      length += (usage.length() - length) / samples;
    }
  }

  static final class Task {
    final Kind kind;
    private final long readyAt;
    private int rank;
    private Usage usage = Usage.NONE;
    private boolean isBlocked;
    private boolean isOfCaller;
    private double fairNanosAtStart;
    private long returnsAtStart;

    Task(Kind kind, long now) {
      this.kind = kind;
      readyAt = now;
    }
  }

  private final int[] processors;
  private final int home;
  private final List<Task> running = new ArrayList<>();

  /** The CPU time that a task would have had at home if it had been running all along. */
  private double fairNanos;

  private long updatedAt;

  private final int coldTrips;
  private long credit;

  TaskPolicy(int[] processors, int home) {
    this.processors = processors;
    this.home = home;
    credit = CREDIT_NANOS * processors[home];
    coldTrips = COLD_TRIPS * (Arrays.stream(processors).sum() - processors[home]);
  }

  /**
   * Starts a task and returns its rank, or returns {@link #WAIT}. Waiting wastes nothing, because
   * the processors at home are busy. The previous rank is that of the worker's latest trip.
   */
  int place(Task task, int previousRank, long now) {
    Kind kind = task.kind;
    int[] load = loadFor(kind);
    int rank = home;
    if (!kind.isShort() && !kind.isStopped && load[home] >= processors[home]) {
      if (kind.warmUpNanos >= WARM_UP_NANOS) {
        rank = load[previousRank] < processors[previousRank] ? previousRank : leastLoaded(load);
      } else if (countAtHome(kind) > 0 && now - task.readyAt < WAIT_NANOS_MAX) {
        return WAIT;
      }
    }
    start(task, rank, now);
    return rank;
  }

  /** Starts a task whose rank is given. */
  void start(Task task, int rank, long now) {
    advance(now);
    task.rank = rank;
    task.fairNanosAtStart = fairNanos;
    task.returnsAtStart = task.kind.returns;
    task.kind.departures += rank == home ? 0 : 1;
    running.add(task);
  }

  /** Starts a part of a stream in the thread that has started the stream. */
  void startInCaller(Task task, long now) {
    task.isOfCaller = true;
    task.kind.hasCaller = true;
    start(task, home, now);
  }

  /** Learns how far a task at home has got, and whether it waits for something. */
  void observe(Task task, Usage usage, boolean isBlocked, long now) {
    advance(now);
    warmUp(task, usage);
    task.isBlocked = isBlocked;
    Kind kind = task.kind;
    if (isBlocked && usage.length() >= PHASE_NANOS) {
      kind.warmUpNanos = WARM_UP_NANOS;
    }
    // The first task may run until the job ends, so its beginning must do until one has ended.
    boolean isTelling = isBlocked || kind.warmUpNanos >= WARM_UP_NANOS;
    if (isTelling && kind.length == Kind.UNKNOWN) {
      kind.length = usage.length();
    }
  }

  void finish(Task task, Usage usage, long now) {
    advance(now);
    Kind kind = task.kind;
    if (task.rank == home) {
      warmUp(task, usage);
      kind.learn(usage);
    } else {
      kind.returns++;
    }
    running.remove(task);
    long allowance = ALLOWANCE_NANOS * processors[home];
    if (kind.departures > task.returnsAtStart) {
      // A task of the kind was away while this one ran.
      double loss = fairNanos - task.fairNanosAtStart - USEFUL_SHARE * usage.cpuNanos;
      charge(kind, (long) loss, allowance);
    } else if (kind.isStopped) {
      kind.debt -= usage.cpuNanos / WORK_PER_SAVING;
      kind.isStopped = kind.debt > allowance / 2;
    }
  }

  private void charge(Kind kind, long loss, long allowance) {
    long forgiven = loss > 0 && kind.returns <= coldTrips ? Math.min(credit, loss) : 0;
    credit -= forgiven;
    kind.debt = Math.max(0, kind.debt + loss - forgiven);
    if (kind.debt == 0) {
      kind.stops = 0;
    } else if (kind.debt > allowance && !kind.isStopped) {
      kind.isStopped = true;
      kind.stops++;
    }
    // One outage of the network must not keep the tasks at home for hours.
    kind.debt = (long) Math.min(kind.debt, Math.scalb((double) allowance, kind.stops));
  }

  private void warmUp(Task task, Usage usage) {
    Kind kind = task.kind;
    if (kind.warmUpNanos < WARM_UP_NANOS) {
      int parallel = Math.min(countAtHome(kind), processors[home]);
      kind.warmUpNanos += (usage.cpuNanos - task.usage.cpuNanos) / parallel;
    }
    task.usage = usage;
  }

  private void advance(long now) {
    int busy = 0;
    for (Task task : running) {
      busy += task.isBlocked ? 0 : 1;
    }
    if (busy > 0) {
      fairNanos += (now - updatedAt) * Math.min(1, (double) processors[home] / busy);
    }
    updatedAt = now;
  }

  private int countAtHome(Kind kind) {
    int count = 0;
    for (Task task : running) {
      count += task.kind == kind && task.rank == home ? 1 : 0;
    }
    return count;
  }

  /**
   * A task that waits for others of its kind will need its processor when they need theirs. So will
   * the caller of a stream that is between two parts.
   */
  private int[] loadFor(Kind kind) {
    int[] load = new int[processors.length];
    boolean isCallerMissing = kind.hasCaller;
    for (Task task : running) {
      boolean isAtBarrier = task.kind == kind && task.usage.length() >= PHASE_NANOS;
      load[task.rank] += !task.isBlocked || isAtBarrier ? 1 : 0;
      isCallerMissing &= !task.isOfCaller;
    }
    load[home] += isCallerMissing ? 1 : 0;
    return load;
  }

  /**
   * Returns the rank with the fewest tasks per processor, including the new one. Home wins ties.
   */
  private int leastLoaded(int[] load) {
    int best = home;
    for (int step = 1; step < load.length; step++) {
      int rank = (home + step) % load.length;
      if ((load[rank] + 1L) * processors[best] < (load[best] + 1L) * processors[rank]) {
        best = rank;
      }
    }
    return best;
  }
}
