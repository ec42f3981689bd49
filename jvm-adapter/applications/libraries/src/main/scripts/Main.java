import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.stream.IntStream;

/** Counts primes in a pool. It is started as {@code java Main.java}, without being compiled. */
public class Main {
  record Range(int first, int end) {
    long countPrimes() {
      System.err.println("pid work " + ProcessHandle.current().pid());
      return IntStream.range(first, end).filter(Main::isPrime).count();
    }
  }

  static boolean isPrime(int number) {
    for (int divisor = 2; divisor * divisor <= number; divisor++) {
      if (number % divisor == 0) {
        return false;
      }
    }
    return number > 1;
  }

  public static void main(String[] args) throws Exception {
    ExecutorService pool = Executors.newFixedThreadPool(4);
    List<Future<String>> results = new ArrayList<>();
    for (int i = 0; i < 4; i++) {
      Range range = new Range(i * 50_000, (i + 1) * 50_000);
      results.add(pool.submit(() -> range + " has " + range.countPrimes() + " primes"));
    }
    pool.shutdown();
    for (Future<String> result : results) {
      System.out.println(result.get());
    }
  }
}
