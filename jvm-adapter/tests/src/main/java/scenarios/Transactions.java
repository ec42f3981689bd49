package scenarios;

import static programs.Suite.parallel;
import static programs.Suite.print;
import static programs.Suite.remotely;
import static programs.Suite.thread;
import static programs.Suite.thrown;

import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.locks.LockSupport;
import java.util.stream.Stream;
import programs.Suite;
import scifs.Cell;
import scifs.Cluster;

/** Transactions over cells. */
public final class Transactions {
  private static final int ACCOUNTS = 40;
  private static final long BALANCE = 100;

  public static void main(String[] args) throws Exception {
    Suite.run(Transactions.class, args);
  }

  static final class Bank {
    final List<Cell<Long>> accounts =
        Stream.generate(() -> new Cell<>(BALANCE)).limit(ACCOUNTS).toList();
    final Cell<Integer> transfers = new Cell<>(0);

    /** Takes one unit from every other account, so that applying the commit takes long. */
    void transfer() {
      Cell<Long> to = accounts.get(ThreadLocalRandom.current().nextInt(ACCOUNTS));
      for (Cell<Long> from : accounts) {
        from.set(from.get() - 1);
        to.set(to.get() + 1);
      }
      transfers.set(transfers.get() + 1);
    }

    /** Even an attempt that is about to be restarted must find the total. */
    void audit() {
      long total = accounts.stream().mapToLong(Cell::get).sum();
      if (total != ACCOUNTS * BALANCE) {
        print("FAILED: the total is", total);
      }
    }
  }

  public static void transfers() {
    Bank bank = new Bank();
    AtomicInteger actions = new AtomicInteger();
    parallel(
        4,
        id -> {
          for (int i = 0; i < 25; i++) {
            Cluster.atomically(() -> {
              Cluster.afterCommit(actions::incrementAndGet);
              bank.transfer();
            });
            Cluster.atomically(bank::audit);
          }
        });
    print(bank.transfers.get(), actions);
  }

  public static void nesting() {
    Cell<String> first = new Cell<>("a");
    Cell<String> second = new Cell<>(null);
    List<String> events = new ArrayList<>();
    int[] attempts = {0};
    Runnable failing =
        () -> {
          second.set("aborted");
          Cluster.afterCommit(() -> events.add("aborted"));
          throw new ArithmeticException();
        };
    String result =
        Cluster.atomically(() -> {
          String seen = first.get();
          Cluster.afterCommit(() -> events.add("saw " + seen));
          if (++attempts[0] == 1) {
            remotely(() -> first.set("b"));
          }
          thrown(() -> Cluster.atomically(failing));
          Cluster.atomically(() -> first.set(seen + second.get()));
          return first.get();
        });
    print(result, events, thrown(() -> Cluster.atomically(failing)), second.get());
  }

  public static void retry() throws Exception {
    Cell<Integer> turn = new Cell<>(0);
    parallel(
        3,
        id -> {
          for (int i = 0; i < 5; i++) {
            Cluster.atomically(
                () -> turn.set(turn.get() % 3 == id ? turn.get() + 1 : Cluster.<Integer>retry()));
          }
        });
    Thread.currentThread().interrupt();
    Object interrupted = thrown(() -> Cluster.atomically(() -> turn.get() > 99 || sleep()));
    boolean isStillInterrupted = Thread.interrupted();
    print(turn.get(), interrupted, isStillInterrupted);
  }

  private static boolean sleep() {
    return Cluster.retry();
  }

  /** Without precedence, the slow transaction would never commit. */
  public static void starvation() throws Exception {
    Cell<Long> counter = new Cell<>(0L);
    AtomicBoolean isDone = new AtomicBoolean();
    Thread rival =
        thread(() -> {
          while (!isDone.get()) {
            Cluster.atomically(() -> counter.set(counter.get() + 1));
          }
        });
    rival.start();
    Cluster.atomically(() -> counter.get() > 0 || sleep());
    Cluster.atomically(() -> {
      long value = counter.get();
      LockSupport.parkNanos(50_000_000);
      counter.set(value + (1L << 40));
    });
    isDone.set(true);
    rival.join();
    print(counter.get() >> 40);
  }

  public static void misuse() {
    print(thrown(Cluster::retry), thrown(() -> Cluster.atomically(Transactions::sleep)));
    print(thrown(() -> Cluster.durably(() -> {})));
  }

  /** Transfers until the JVM is killed. */
  public static void work() {
    Bank bank = Cluster.bindIfAbsent("bank", new Bank());
    Cluster.atomically(bank::audit);
    Cluster.durably(bank::transfer);
    print("working");
    while (true) {
      Cluster.atomically(bank::transfer);
    }
  }

  public static void audit() {
    Bank bank = Cluster.lookup("bank", Bank.class);
    Cluster.atomically(bank::transfer);
    Cluster.atomically(bank::audit);
    print(bank.transfers.get() > 1);
  }
}
