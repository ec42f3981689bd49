package programs;

import static programs.Suite.compute;
import static programs.Suite.failure;
import static programs.Suite.print;
import static programs.Suite.remotely;
import static programs.Suite.thrown;

import java.util.Arrays;
import java.util.List;
import programs.Suite.Action;

/** Loops over arrays, out of which the adapter moves barriers, and the fields that it caches. */
public final class LoopCases {
  private static int[] published;
  private static int[][] grid;
  private static Escaping escaped;
  private static boolean isLazyInitialized;

  private int[] row = {1, 2, 3};
  private LoopCases next;

  private static final class Lazy {
    static int[] values = {1};

    static {
      isLazyInitialized = true;
    }
  }

  /** Is seen by another thread before its final fields are assigned. */
  private static final class Escaping {
    final long number;
    final String text;

    Escaping() {
      escaped = this;
      remotely(() -> print(escaped.number, escaped.text));
      number = 7;
      text = "set";
    }
  }

  private record Holder(int[] values) {}

  public static void main(String[] args) throws Exception {
    Suite.run(LoopCases.class, args);
  }

  public static void unevaluatedExpressionsDoNotThrow() {
    grid = compute(() -> new int[][] {{1, 2}, null, {3, 4}});
    LoopCases missing = null;
    int sum = 0;
    for (int i = 0; i < 3; i++) {
      for (int j = 0; j < 2; j++) {
        if (i > 0 && i != 2) {
          sum += grid[i - 1][j];
        }
        if (i != 1) {
          sum += grid[i][j];
        }
        if (sum < 0) {
          sum += missing.next.row[j] + Lazy.values[0];
        }
      }
    }
    print(sum, isLazyInitialized);
  }

  public static void exceptionsFollowEarlierEffects() {
    grid = compute(() -> new int[][] {new int[3], null});
    for (int row : new int[] {0, 1, 2, -1}) {
      int[] reached = new int[1];
      Throwable failure =
          failure(() -> {
            for (int j = 0; j < 5; j++) {
              reached[0]++;
              grid[row][j] = j + 1;
            }
          });
      print(reached[0], failure instanceof NullPointerException ? "null" : failure.getMessage());
    }
    LoopCases last = compute(LoopCases::new);
    print(
        grid[0],
        thrown(() -> {
          for (int j = 0; j < 2; j++) {
            last.next.row[j]++;
          }
        }));
  }

  public static void arrayIsSharedInTheMiddleOfALoop() {
    int[] values = new int[6];
    for (int i = 0; i < values.length; i++) {
      values[i] = i + 1;
      if (i == 2) {
        published = values;
      }
    }
    print(compute(() -> Arrays.toString(published)));
  }

  private static final class Replacing {
    static int one = 1;

    static {
      published = new int[] {5};
    }
  }

  public static void initializerRunsInALoop() {
    published = new int[] {1};
    int sum = 0;
    for (int i = 0; i < 3; i++) {
      sum += Replacing.one * published[0];
    }
    print(sum);
  }

  public static void referencesChangeInALoop() {
    LoopCases holder = compute(LoopCases::new);
    grid = new int[][] {{1}, {10}};
    int sum = 0;
    for (int i = 0; i < 4; i++) {
      sum += holder.row[0] + grid[0][0];
      holder.row = new int[] {100 * i};
    }
    for (int i = 0; i < 4; i++) {
      sum += grid[0][0];
      int[] swapped = grid[0];
      grid[0] = grid[1];
      grid[1] = swapped;
    }
    for (int i = 0; i < 3; i++) {
      sum += holder.row[0] + grid[1][0];
      remotely(() -> grid[1] = holder.row = new int[] {holder.row[0] + 1000});
    }
    print(sum);
  }

  public static void localAndSharedArraysInOneLoop() {
    Holder shared = compute(() -> new Holder(new int[100_000]));
    int[] local = new int[100_000];
    long sum = 0;
    for (int round = 0; round < 20; round++) {
      int[] target = round % 2 == 0 ? local : shared.values();
      int[] source = round % 2 == 0 ? shared.values() : local;
      int i = 0;
      do {
        target[i] += source[i] + (i % 3 == 0 ? i : round);
        sum += target[i]++;
      } while (++i < target.length);
    }
    print(sum, compute(() -> Arrays.hashCode(shared.values())));
  }

  public static void jumpsAndHandlersInLoops() {
    grid = compute(() -> new int[][] {{0, 1, 2}, {3}, {4, 5, 6}});
    int sum = 0;
    rows:
    for (int i = 0; i < grid.length; i++) {
      synchronized (grid) {
        for (int j = 0; ; j++) {
          try {
            switch (grid[i][j]) {
              case 1:
                continue;
              case 5:
                break rows;
              default:
                sum += 12 / grid[i][j];
            }
          } catch (ArithmeticException e) {
            sum += 100;
          } catch (ArrayIndexOutOfBoundsException e) {
            continue rows;
          }
        }
      }
    }
    print(sum);
  }

  public static void loopBodyStartsWithTry() {
    int[] values = compute(() -> new int[3]);
    int count = 0;
    while (true) {
      try {
        values[count++] = count;
      } catch (ArrayIndexOutOfBoundsException e) {
        if (count > 4) {
          break;
        }
      }
    }
    do {
      try {
        values[count % 3]++;
      } finally {
        count++;
      }
    } while (count < 9);
    print(values, count);
  }

  private static final class Guarded {
    final int number;
    final String text;

    Guarded(Object lock) {
      synchronized (lock) {
        number = lock.toString().length();
        text = lock.toString();
      }
    }
  }

  /** Has so many accesses that the adapter splits it. */
  private static void formulas(int[] a, int[] b, int last) {
    b[0] = a[0] * a[1] + a[2] * a[3] - a[4] * a[5] + a[6] * a[7] - a[1] * a[2] + a[3] * b[0];
    b[1] = a[0] * a[1] + a[2] * a[3] - a[4] * a[5] + a[6] * a[7] - a[1] * a[2] + a[3] * b[0];
    b[2] = a[0] * a[1] + a[2] * a[3] - a[4] * a[5] + a[6] * a[7] - a[1] * a[2] + a[3] * b[0];
    b[3] = a[0] * a[1] + a[2] * a[3] - a[4] * a[5] + a[6] * a[7] - a[1] * a[2] + a[3] * b[0];
    b[0] = a[0] * a[1] + a[2] * a[3] - a[4] * a[5] + a[6] * a[7] - a[1] * a[2] + a[3] * b[0];
    b[1] = a[0] * a[1] + a[2] * a[3] - a[4] * a[5] + a[6] * a[7] - a[1] * a[2] + a[3] * b[0];
    b[2] = a[0] * a[1] + a[2] * a[3] - a[4] * a[5] + a[6] * a[7] - a[1] * a[2] + a[last] * b[0];
    b[3] = a[0] * a[1] + a[2] * a[3] - a[4] * a[5] + a[6] * a[7] - a[1] * a[2] + a[3] * b[0];
    b[0] = a[0] * a[1] + a[2] * a[3] - a[4] * a[5] + a[6] * a[7] - a[1] * a[2] + a[3] * b[0];
  }

  public static void longFormulasKeepTheirResultsAndLines() {
    int[] factors = compute(() -> new int[] {1, 2, 3, 4, 5, 6, 7, 8});
    int[] results = new int[4];
    formulas(factors, results, 7);
    print(results);
    StackTraceElement[] trace = failure(() -> formulas(factors, results, 8)).getStackTrace();
    print(results, trace[0], trace[1].getLineNumber());
  }

  /** The ranges start and end on both sides of the borders between the array's blocks. */
  public static void sweepsPassOnAllTheirStores() {
    int[] values = compute(() -> new int[4096]);
    for (int[] range : new int[][] {{0, 512}, {511, 513}, {1023, 3073}, {4000, 5000}, {-1, 9}}) {
      int from = range[0];
      int to = range[1];
      Action rising =
          () -> {
            for (int i = from; i < to; i++) {
              values[i] += i + 1;
            }
          };
      Action falling =
          () -> {
            for (int i = to; i > from; i--) {
              values[i - 1] *= 3;
            }
          };
      for (Action sweep : List.of(rising, falling)) {
        remotely(() -> print(thrown(sweep)));
        print(Arrays.hashCode(values));
        print(thrown(sweep));
        remotely(() -> print(Arrays.hashCode(values)));
      }
    }
  }

  public static void finalFieldsAreAssignedUnderALock() {
    Guarded guarded = compute(() -> new Guarded(new StringBuilder("lock")));
    print(guarded.number, guarded.text);
  }

  public static void finalFieldsAreAssignedAfterTheObjectEscapes() {
    Escaping object = new Escaping();
    for (int i = 0; i < 4; i++) {
      remotely(() -> print(object.number, object.text));
    }
  }
}
