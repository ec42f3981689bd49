import java.util.Map;
import java.util.concurrent.*;

public class Primes {
  public static void main(String[] args) throws InterruptedException {
    Map<Long, Integer> countByPid = new ConcurrentHashMap<>();
    ExecutorService pool = Executors.newFixedThreadPool(4);
    for (int i = 0; i < 20; i++) {
      int from = 2 + i * 100_000, to = from + 100_000;
      pool.execute(() -> countByPid.merge(ProcessHandle.current().pid(), count(from, to), Integer::sum));
    }
    pool.shutdown();
    pool.awaitTermination(1, TimeUnit.HOURS);
    int total = countByPid.values().stream().reduce(0, Integer::sum);
    System.out.println(total + " primes, found by " + countByPid.size() + " JVMs");
  }

  static int count(int from, int to) {
    int primes = 0;
    for (int n = from; n < to; n++) {
      int divisor = 2;
      while (divisor * divisor <= n && n % divisor != 0) divisor++;
      if (divisor * divisor > n) primes++;
    }
    return primes;
  }
}
