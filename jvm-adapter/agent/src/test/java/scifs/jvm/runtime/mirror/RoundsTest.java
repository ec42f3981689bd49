package scifs.jvm.runtime.mirror;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.locks.LockSupport;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

@Timeout(60)
class RoundsTest {
  private record Running(long demand, CompletableFuture<Boolean> outcome) {}

  /** Its threads are never woken, and look again after each pause. */
  private static final class PollingRounds extends Rounds {
    @Override
    long self() {
      return 1;
    }

    @Override
    boolean isInterrupted() {
      return Thread.currentThread().isInterrupted();
    }

    @Override
    void pause(long nanos) {
      LockSupport.parkNanos(nanos);
    }

    @Override
    void wake(long waiter) {}
  }

  private final Rounds rounds = new PollingRounds();
  private final BlockingQueue<Running> begun = new LinkedBlockingQueue<>();

  private boolean runUntilTold(long demand) {
    Running running = new Running(demand, new CompletableFuture<>());
    begun.add(running);
    return running.outcome.join();
  }

  /** Returns once the new thread runs a round or waits for one. */
  private Future<Boolean> arrive(long demand) {
    FutureTask<Boolean> result =
        new FutureTask<>(() -> rounds.join(demand, Long.MAX_VALUE, this::runUntilTold));
    Thread thread = new Thread(result);
    thread.setDaemon(true);
    thread.start();
    while (!List.of(Thread.State.WAITING, Thread.State.TIMED_WAITING).contains(thread.getState())) {
      Thread.yield();
    }
    return result;
  }

  @Test
  void threadsThatArriveDuringARoundShareTheNextOne() throws Exception {
    Future<Boolean> first = arrive(9);
    List<Future<Boolean>> later = List.of(arrive(1), arrive(3), arrive(2));
    begun.take().outcome.complete(true);
    assertTrue(first.get());

    Running second = begun.take();
    assertEquals(3, second.demand);
    assertFalse(later.stream().anyMatch(Future::isDone));
    second.outcome.complete(true);
    for (Future<Boolean> result : later) {
      assertTrue(result.get());
    }
    assertTrue(begun.isEmpty());
  }

  @Test
  void aRoundThatGivesUpServesNobody() throws Exception {
    arrive(0);
    List<Future<Boolean>> later = List.of(arrive(5), arrive(5));
    begun.take().outcome.complete(true);
    begun.take().outcome.complete(false);

    Running third = begun.take();
    assertEquals(5, third.demand);
    third.outcome.complete(true);
    assertTrue(later.get(0).get() != later.get(1).get());
  }

  @Test
  void aThreadWaitsNoLongerThanItWants() throws Exception {
    arrive(0);
    assertFalse(rounds.join(0, 1_000_000, demand -> true));
    begun.take().outcome.complete(true);
  }
}
