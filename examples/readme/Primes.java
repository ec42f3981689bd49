import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;

public class Primes {
  public static void main(String[] args) throws InterruptedException {
    Map<Long, Integer> countByPid = new ConcurrentHashMap<>();
    Thread[] threads = new Thread[4];
    for (int i = 0; i < threads.length; i++) {
      int from = 2 + i * 500_000, to = from + 500_000;
      threads[i] = new Thread(() -> countByPid.merge(ProcessHandle.current().pid(), count(from, to), Integer::sum));
      threads[i].start();
    }
    for (Thread thread : threads) thread.join();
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
