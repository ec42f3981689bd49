package bench;

import java.util.ArrayList;
import java.util.Arrays;
import java.util.Comparator;
import java.util.HashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Random;
import java.util.concurrent.Callable;

/**
 * Single-threaded programs. They keep their data in static fields, in the fields of a worker thread
 * or in local variables, because the adapter may treat each differently.
 */
public final class Kernels {
  static final List<String> NAMES =
      List.of("sor", "matmul", "nbody", "sieve", "sort", "trees", "hashmap", "strings");

  public static void main(String[] args) throws Exception {
    Callable<Long> kernel =
        switch (args[0]) {
          case "sor" -> Sor::run;
          case "matmul" -> Multiplier::multiply;
          case "nbody" -> NBody::run;
          case "sieve" -> Kernels::sieve;
          case "sort" -> Sorter::sortNumbers;
          case "trees" -> Kernels::trees;
          case "hashmap" -> Ledger::run;
          case "strings" -> Kernels::strings;
          default -> throw new IllegalArgumentException(args[0]);
        };
    long checksum = kernel.call();
    double nanos =
        Timing.steadyState(
            1000,
            () -> {
              if (kernel.call() != checksum) {
                throw new IllegalStateException("the result of " + args[0] + " changed");
              }
            });
    new Result(args[0], nanos, checksum, 1).print();
  }

  /** Successive over-relaxation of a grid in a static field. */
  static class Sor {
    static final int N = 500;
    static double[][] grid = new double[N][N];

    static long run() {
      for (int i = 0; i < N; i++) {
        for (int j = 0; j < N; j++) {
          grid[i][j] = i * j % 17;
        }
      }
      for (int step = 0; step < 20; step++) {
        for (int i = 1; i < N - 1; i++) {
          for (int j = 1; j < N - 1; j++) {
            grid[i][j] =
                0.3125 * (grid[i - 1][j] + grid[i + 1][j] + grid[i][j - 1] + grid[i][j + 1])
                    - 0.25 * grid[i][j];
          }
        }
      }
      return Double.doubleToLongBits(grid[N / 2][N / 2]);
    }
  }

  /** Multiplies matrices in the fields of a worker thread. */
  static class Multiplier extends Thread {
    final int n = 300;
    final double[][] a = new double[n][n];
    final double[][] b = new double[n][n];
    final double[][] c = new double[n][n];

    @Override
    public void run() {
      for (int i = 0; i < n; i++) {
        for (int j = 0; j < n; j++) {
          double sum = 0;
          for (int k = 0; k < n; k++) {
            sum += a[i][k] * b[k][j];
          }
          c[i][j] = sum;
        }
      }
    }

    static long multiply() throws InterruptedException {
      Multiplier worker = new Multiplier();
      for (int i = 0; i < worker.n; i++) {
        for (int j = 0; j < worker.n; j++) {
          worker.a[i][j] = i + j;
          worker.b[i][j] = i - 2 * j;
        }
      }
      worker.start();
      worker.join();
      return Arrays.deepHashCode(worker.c);
    }
  }

  /** Simulates mutable objects in a static array. */
  static class NBody {
    static class Body {
      double x, y, z, vx, vy, vz, mass;
    }

    static final Body[] BODIES = new Body[64];

    static long run() {
      Random random = new Random(1);
      for (int i = 0; i < BODIES.length; i++) {
        Body body = new Body();
        body.x = random.nextDouble();
        body.y = random.nextDouble();
        body.z = random.nextDouble();
        body.mass = random.nextDouble();
        BODIES[i] = body;
      }
      for (int step = 0; step < 1000; step++) {
        advance(1e-4);
      }
      return Double.doubleToLongBits(BODIES[0].x);
    }

    static void advance(double dt) {
      for (Body a : BODIES) {
        for (Body b : BODIES) {
          double dx = b.x - a.x;
          double dy = b.y - a.y;
          double dz = b.z - a.z;
          double square = dx * dx + dy * dy + dz * dz + 0.01;
          double pull = dt * b.mass / (square * Math.sqrt(square));
          a.vx += dx * pull;
          a.vy += dy * pull;
          a.vz += dz * pull;
        }
      }
      for (Body body : BODIES) {
        body.x += dt * body.vx;
        body.y += dt * body.vy;
        body.z += dt * body.vz;
      }
    }
  }

  /** Counts primes with a local array. */
  static long sieve() {
    boolean[] composite = new boolean[4_000_000];
    long count = 0;
    for (int i = 2; i < composite.length; i++) {
      if (!composite[i]) {
        count++;
        for (int j = 2 * i; j < composite.length; j += i) {
          composite[j] = true;
        }
      }
    }
    return count;
  }

  /** Sorts an array in a field of a thread's task with quicksort. */
  record Sorter(int[] numbers) implements Runnable {
    @Override
    public void run() {
      sort(0, numbers.length - 1);
    }

    void sort(int low, int high) {
      if (low >= high) {
        return;
      }
      int pivot = numbers[(low + high) >>> 1];
      int i = low;
      int j = high;
      while (i <= j) {
        while (numbers[i] < pivot) {
          i++;
        }
        while (numbers[j] > pivot) {
          j--;
        }
        if (i <= j) {
          int swapped = numbers[i];
          numbers[i++] = numbers[j];
          numbers[j--] = swapped;
        }
      }
      sort(low, j);
      sort(i, high);
    }

    static long sortNumbers() throws InterruptedException {
      int[] numbers = new Random(2).ints(300_000).toArray();
      Thread thread = new Thread(new Sorter(numbers));
      thread.start();
      thread.join();
      return Arrays.hashCode(numbers);
    }
  }

  record Tree(Tree left, Tree right) {
    static Tree of(int depth) {
      return depth == 0 ? new Tree(null, null) : new Tree(of(depth - 1), of(depth - 1));
    }

    int size() {
      return left == null ? 1 : 1 + left.size() + right.size();
    }
  }

  /** Allocates and walks binary trees that only local variables refer to. */
  static long trees() {
    Tree longLived = Tree.of(16);
    long nodes = 0;
    for (int i = 0; i < 300; i++) {
      nodes += Tree.of(12).size();
    }
    return nodes + longLived.size();
  }

  /** Updates objects in a hash map in a static field. */
  static class Ledger {
    static class Account {
      long balance;
    }

    static final Map<Integer, Account> ACCOUNTS = new HashMap<>();

    static long run() {
      ACCOUNTS.clear();
      Random random = new Random(3);
      for (int i = 0; i < 500_000; i++) {
        int id = random.nextInt(20_000);
        if (i % 50 == 0) {
          ACCOUNTS.remove(id);
        } else {
          ACCOUNTS.computeIfAbsent(id, key -> new Account()).balance += i;
        }
      }
      return ACCOUNTS.values().stream().mapToLong(account -> account.balance).sum();
    }
  }

  /** Builds a text, splits it and ranks its words in local collections. */
  static long strings() {
    Random random = new Random(4);
    StringBuilder text = new StringBuilder();
    for (int i = 0; i < 150_000; i++) {
      text.append(Integer.toString(random.nextInt(10_000), 36)).append(' ');
    }
    Map<String, Integer> counts = new HashMap<>();
    for (String word : text.toString().split(" ")) {
      counts.merge(word.toUpperCase(Locale.ROOT), 1, Integer::sum);
    }
    List<String> words = new ArrayList<>(counts.keySet());
    words.sort(
        Comparator.<String, Integer>comparing(counts::get)
            .thenComparing(Comparator.naturalOrder()));
    return String.join(",", words).hashCode();
  }
}
