package scenarios;

import static programs.Suite.failure;
import static programs.Suite.print;
import static programs.Suite.thread;
import static programs.Suite.thrown;

import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.locks.ReentrantLock;
import java.util.stream.LongStream;
import programs.Suite;
import scifs.Cell;
import scifs.Cluster;
import scifs.Message;
import scifs.Subscription;

/** Messages and calls. The output is the same for any number of JVMs. */
public final class Events {
  public static void main(String[] args) throws Exception {
    Suite.run(Events.class, args);
  }

  private static int last() {
    return Cluster.size() - 1;
  }

  private static byte[] bytes(String text) {
    return text.getBytes(StandardCharsets.UTF_8);
  }

  private static String text(Message message) {
    return message.isGap() ? "gap" : new String(message.payload(), StandardCharsets.UTF_8);
  }

  private static List<String> drain(Subscription subscription) throws InterruptedException {
    List<String> texts = new ArrayList<>();
    for (Message message; (message = subscription.poll(0, TimeUnit.SECONDS)) != null; ) {
      texts.add(text(message));
    }
    return texts;
  }

  public static void messagesFollowStores() throws Exception {
    int[] data = new int[100_000];
    Object replies = new Object();
    Subscription own = Cluster.subscribe(replies);
    Subscription theirs = Cluster.callAt(last(), () -> Cluster.subscribe(data));
    Thread echo =
        thread(() -> {
          while (theirs.take().payload().length > 0) {
            Cluster.send(replies, bytes("" + data[50_000]));
          }
        });
    Cluster.startAt(echo, last());
    int fresh = 0;
    for (int value = 1; value <= 50; value++) {
      data[50_000] = value;
      Cluster.send(data, bytes("changed"));
      fresh += text(own.take()).equals("" + value) ? 1 : 0;
    }
    print(fresh, Cluster.send(data, new byte[0]), Cluster.send(new Object(), new byte[0]));
    echo.join();
    own.close();
    theirs.close();
  }

  public static void messagesTakeTurnsAndHaveLimits() throws Exception {
    Object topic = new Object();
    try (Subscription near = Cluster.subscribe(topic);
        Subscription far = Cluster.callAt(last(), () -> Cluster.subscribe(topic))) {
      print(Cluster.send(topic, bytes("all")));
      for (String word : List.of("a", "b", "c")) {
        Cluster.sendToOne(topic, bytes(word));
      }
      print(drain(near), drain(far), thrown(() -> Cluster.send(topic, new byte[1025])));
      for (int i = 0; i < 130; i++) {
        Cluster.send(topic, new byte[1024]);
      }
      List<String> kept = drain(near);
      print(kept.size(), kept.get(kept.size() - 1));
    }
    List<Subscription> all = new ArrayList<>();
    Throwable refusal =
        failure(() -> {
          while (true) {
            all.add(Cluster.subscribe(topic));
          }
        });
    all.forEach(Subscription::close);
    print(refusal.getMessage().startsWith("too many subscriptions"), thrown(all.get(0)::take));
  }

  public static void messagesOfTransactions() throws Exception {
    Cell<Integer> cell = new Cell<>(0);
    try (Subscription subscription = Cluster.subscribe(cell)) {
      Runnable aborted =
          () -> {
            Cluster.send(cell, bytes("aborted"));
            throw new ArithmeticException();
          };
      Callable<Integer> update =
          () ->
              Cluster.atomically(() -> {
                Cluster.send(cell, bytes("first"));
                failure(() -> Cluster.atomically(aborted));
                Cluster.atomically(() -> Cluster.send(cell, bytes("nested")));
                cell.set(1);
                return 0;
              });
      failure(() -> Cluster.atomically(aborted));
      Cluster.callAt(last(), update);
      print(drain(subscription), cell.get());
      Thread waiter = thread(() -> print(thrown(subscription::take)));
      waiter.start();
      waiter.interrupt();
      waiter.join();
    }
  }

  public static void callsGoToTheData() throws Exception {
    print(Cluster.nodeOf(new long[1 << 20]));
    for (int node : new int[] {last(), 0, last()}) {
      long[] data = Cluster.callAt(node, () -> LongStream.rangeClosed(1, 200_000).toArray());
      long sum = Cluster.callAt(data, () -> Cluster.node() == node ? Arrays.stream(data).sum() : 0);
      Integer boxed = node;
      print(sum, Cluster.nodeOf(data) == node && Cluster.callAt(boxed, Cluster::node) == node);
    }
  }

  public static void callsBehaveLikeTheCaller() throws Exception {
    AtomicInteger runs = new AtomicInteger();
    Callable<Void> failing =
        () -> {
          runs.incrementAndGet();
          throw new IOException("no");
        };
    print(failure(() -> Cluster.callAt(last(), failing)), runs);
    print(thrown(() -> Cluster.callAt(Cluster.size(), failing)));
    print(Cluster.atomically(() -> thrown(() -> Cluster.callAt(0, failing))), runs);
    ReentrantLock lock = new ReentrantLock();
    Callable<Integer> nested =
        () -> {
          synchronized (runs) {
            lock.lock();
            Thread child = thread(runs::incrementAndGet);
            child.start();
            child.join();
            lock.unlock();
            print("inside", runs);
            return Cluster.callAt(0, Cluster::node);
          }
        };
    synchronized (runs) {
      print(Cluster.callAt(last(), nested));
    }
    CountDownLatch started = new CountDownLatch(1);
    Thread caller = thread(() -> print(thrown(() -> Cluster.callAt(last(), blocking(started)))));
    Cluster.startAt(caller, 0);
    started.await();
    caller.interrupt();
    caller.join();
  }

  private static Callable<Void> blocking(CountDownLatch started) {
    return () -> {
      started.countDown();
      new CountDownLatch(1).await();
      return null;
    };
  }

  public static void callsOfAnExecutor() throws Exception {
    ExecutorService executor = Cluster.executorAt(last());
    Callable<Boolean> isThere = () -> Cluster.node() == last();
    List<Boolean> results = new ArrayList<>();
    for (Future<Boolean> result : executor.invokeAll(List.of(isThere, isThere, isThere, isThere))) {
      results.add(result.get());
    }
    print(results, CompletableFuture.supplyAsync(Cluster::node, executor).get() == last());
    CountDownLatch started = new CountDownLatch(1);
    executor.submit(blocking(started));
    started.await();
    executor.shutdownNow();
    print(executor.awaitTermination(1, TimeUnit.DAYS));
  }

  /** Kills the JVM that runs a call. */
  public static void death() throws Exception {
    Cluster.callAt(
        last(),
        () -> {
          print("running");
          return new ProcessBuilder("kill", "-9", "" + Suite.pid()).start().waitFor();
        });
    Thread.sleep(Long.MAX_VALUE);
  }
}
