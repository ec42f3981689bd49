package scenarios;

import static programs.Suite.compute;
import static programs.Suite.failure;
import static programs.Suite.parallel;
import static programs.Suite.pid;
import static programs.Suite.print;
import static programs.Suite.remotely;
import static programs.Suite.thread;
import static programs.Suite.thrown;

import java.util.HashSet;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ConcurrentSkipListMap;
import java.util.concurrent.ConcurrentSkipListSet;
import java.util.concurrent.CyclicBarrier;
import java.util.concurrent.atomic.AtomicInteger;
import programs.Suite;
import scifs.Cluster;

/** The optional API: placement and named roots. */
public final class ClusterApi {
  public static void main(String[] args) throws Exception {
    Suite.run(ClusterApi.class, args);
  }

  static class Board {
    final Set<Long> pids = new HashSet<>();
  }

  public static void placement() throws Exception {
    print(Cluster.node(), Cluster.size());
    Set<Long> pids = ConcurrentHashMap.newKeySet();
    for (int node = Cluster.size() - 1; node >= 0; node--) {
      int[] seen = {-1, -1};
      for (int i = 0; i < seen.length; i++) {
        int index = i;
        Thread thread =
            thread(() -> {
              seen[index] = Cluster.node();
              pids.add(pid());
            });
        Cluster.startAt(thread, node);
        thread.join();
      }
      print(seen);
    }
    print(
        pids.size(),
        failure(() -> Cluster.startAt(new Thread(), Cluster.size())) instanceof RuntimeException);
  }

  /** Starts three kinds of workers in one loop, which taking turns would give a JVM each. */
  public static void spreading() throws Exception {
    Map<String, Set<Integer>> nodesByKind = new ConcurrentSkipListMap<>();
    CyclicBarrier allStarted = new CyclicBarrier(4 * Cluster.size() + 1);
    Runnable work =
        () -> {
          String kind = Thread.currentThread().getName().split("-")[0];
          nodesByKind
              .computeIfAbsent(kind, key -> new ConcurrentSkipListSet<>())
              .add(Cluster.node());
          failure(allStarted::await);
        };
    for (int i = 0; i < Cluster.size(); i++) {
      new Thread(work, "pinned-" + i).start();
    }
    for (int i = 0; i < Cluster.size(); i++) {
      new Thread(work, "x-" + i).start();
      new Thread(work, "y-" + i).start();
      new Thread(work, "z-" + i).start();
    }
    allStarted.await();
    print(nodesByKind);
  }

  public static void roots() {
    int[] value = {1};
    print(Cluster.lookup("value", int[].class));
    Cluster.bind("value", value);
    remotely(() -> Cluster.lookup("value", int[].class)[0]++);
    print(
        value,
        compute(() -> Cluster.bindIfAbsent("value", new int[0])) == value,
        thrown(() -> Cluster.lookup("value", String.class)));
    remotely(() -> Cluster.bind("value", null));
    print(Cluster.lookup("value", int[].class));
    parallel(4, id -> Cluster.bindIfAbsent("count", new AtomicInteger()).incrementAndGet());
    print(Cluster.lookup("count", AtomicInteger.class));
  }

  /** Waits for a separately started program that runs the same case. */
  public static void rendezvous() throws Exception {
    Board board = Cluster.bindIfAbsent("board", new Board());
    synchronized (board) {
      board.pids.add(pid());
      board.notifyAll();
      while (board.pids.size() < 2) {
        board.wait();
      }
      print(board.pids.size(), Cluster.lookup("board", Board.class) == board);
    }
  }
}
