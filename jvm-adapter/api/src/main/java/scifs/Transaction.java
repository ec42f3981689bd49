package scifs;

import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CancellationException;
import java.util.concurrent.locks.LockSupport;
import java.util.function.Supplier;

/** A thread's transaction over cells. No other thread can reach it, so it stays in its JVM. */
final class Transaction {
  /** After this many conflicts, a transaction makes the others wait. */
  private static final int SETBACKS_MAX = 4;

  private static final long CLAIM_NANOS_MIN = 10_000_000;
  private static final long POLL_NANOS_MIN = 50_000;
  private static final long POLL_NANOS_MAX = 10_000_000;

  private static final ThreadLocal<Transaction> CURRENT = new ThreadLocal<>();

  /** Leaves the body. It is no exception, so that ordinary handlers let it pass. */
  private static final class Restart extends Error {
    private static final long serialVersionUID = 1;

    Restart() {
      super("the transaction runs again; do not catch this", null, false, false);
    }
  }

  private enum State {
    RUNNING,
    CONFLICTED,
    RETRYING
  }

  /** A message that has been promised to its subscribers. */
  private record Outgoing(long promise, Object target, byte[] payload, boolean isForOne) {}

  /** What the outermost body, or one that is nested in it, has done. */
  private static final class Level {
    final Level outer;
    final Map<Cell<?>, Object> writes = new HashMap<>();
    final List<Runnable> actions = new ArrayList<>();
    final List<Outgoing> messages = new ArrayList<>();
    boolean isDurable;

    Level(Level outer, boolean isDurable) {
      this.outer = outer;
      this.isDurable = isDurable;
    }
  }

  private final Ledger ledger = Ledger.INSTANCE;
  private final Map<Cell<?>, Cell.Version> reads = new HashMap<>();

  /** The messages of this attempt, including those of nested transactions that were aborted. */
  private final List<Outgoing> promised = new ArrayList<>();

  private Level level;
  private State state;

  /** The stamp of an applied commit, after which all reads had their values. */
  private long snapshot;

  private int setbacks;
  private Ledger.PriorityClaim claim;

  private Transaction() {}

  /** Returns null outside a transaction. */
  static Transaction current() {
    return CURRENT.get();
  }

  static Transaction require(String method) {
    Transaction current = current();
    if (current == null) {
      throw new IllegalStateException(method + " can be called only within Cluster.atomically");
    }
    return current;
  }

  static <T> T run(Supplier<T> body, boolean isDurable) {
    if (isDurable && Cluster.replicas() < 2) {
      throw new IllegalStateException(
          "a durable transaction needs a heap with replicas; use scifs java with a --heap-file on a"
              + " mount with replicas=2");
    }
    Transaction outer = current();
    if (outer != null) {
      return outer.nest(body, isDurable);
    }
    Transaction transaction = new Transaction();
    T result;
    CURRENT.set(transaction);
    try {
      result = transaction.runUntilCommitted(body, isDurable);
    } catch (Throwable e) {
      transaction.settleMessages(List.of());
      throw e;
    } finally {
      CURRENT.remove();
      transaction.releaseClaim();
    }
    if (transaction.level.isDurable) {
      Cluster.sync();
    }
    transaction.settleMessages(transaction.level.messages);
    for (Runnable action : transaction.level.actions) {
      action.run();
    }
    return result;
  }

  private <T> T runUntilCommitted(Supplier<T> body, boolean isDurable) {
    long ticket = ledger.settle().stamp;
    while (true) {
      long start = System.nanoTime();
      snapshot = ledger.settle().stamp;
      reads.clear();
      level = new Level(null, isDurable);
      state = State.RUNNING;
      try {
        T result = body.get();
        if (state == State.RUNNING && commit()) {
          return result;
        }
      } catch (RuntimeException | Error e) {
        // The body may have wrapped the restart in another exception.
        if (state == State.RUNNING) {
          throw e;
        }
      }
      settleMessages(List.of());
      if (state == State.RETRYING) {
        releaseClaim();
        awaitChange();
        setbacks = 0;
      } else if (++setbacks >= SETBACKS_MAX) {
        renewClaim(ticket, System.nanoTime() - start);
      }
    }
  }

  /** Each claim lasts longer than the previous one, so one eventually covers a whole attempt. */
  private void renewClaim(long ticket, long attemptNanos) {
    long nanos = 2 * Math.max(attemptNanos, claim == null ? CLAIM_NANOS_MIN : claim.nanos());
    Ledger.PriorityClaim next = new Ledger.PriorityClaim(ticket, nanos);
    ledger.claim(claim, next);
    claim = next;
  }

  private void releaseClaim() {
    if (claim != null) {
      ledger.release(claim);
      claim = null;
    }
  }

  private <T> T nest(Supplier<T> body, boolean isDurable) {
    Level outer = level;
    Level inner = new Level(outer, isDurable);
    level = inner;
    try {
      T result = body.get();
      outer.writes.putAll(inner.writes);
      outer.actions.addAll(inner.actions);
      outer.messages.addAll(inner.messages);
      outer.isDurable |= inner.isDurable;
      return result;
    } finally {
      level = outer;
    }
  }

  private boolean commit() {
    if (level.writes.isEmpty()) {
      return true;
    }
    for (int races = 0; races < SETBACKS_MAX; races++) {
      if (ledger.giveWay(claim)) {
        continue;
      }
      Commit latest = ledger.settle();
      if (latest.stamp != snapshot && !areReadsCurrent()) {
        return false;
      }
      if (ledger.append(latest, level.writes)) {
        return true;
      }
    }
    return false;
  }

  private boolean areReadsCurrent() {
    for (Map.Entry<Cell<?>, Cell.Version> read : reads.entrySet()) {
      if (read.getKey().version.get().stamp() != read.getValue().stamp()) {
        return false;
      }
    }
    return true;
  }

  /** Polls, which sends no message until a commit has changed the ledger's page. */
  private void awaitChange() {
    long nanos = POLL_NANOS_MIN;
    while (true) {
      long stamp = ledger.settle().stamp;
      if (stamp != snapshot && !areReadsCurrent()) {
        return;
      }
      snapshot = stamp;
      if (Thread.currentThread().isInterrupted()) {
        throw new CancellationException("the thread was interrupted in Cluster.retry");
      }
      LockSupport.parkNanos(nanos);
      nanos = Math.min(2 * nanos, POLL_NANOS_MAX);
    }
  }

  Object read(Cell<?> cell) {
    checkRunning();
    for (Level each = level; each != null; each = each.outer) {
      if (each.writes.containsKey(cell)) {
        return each.writes.get(cell);
      }
    }
    Cell.Version version = cell.version.get();
    if (version.stamp() > snapshot) {
      // The snapshot can move on if nothing that has been read so far has changed.
      snapshot = ledger.settle().stamp;
      version = cell.version.get();
      if (version.stamp() > snapshot || !areReadsCurrent()) {
        state = State.CONFLICTED;
        throw new Restart();
      }
    }
    reads.put(cell, version);
    return version.value();
  }

  void write(Cell<?> cell, Object value) {
    checkRunning();
    level.writes.put(cell, value);
  }

  void afterCommit(Runnable action) {
    level.actions.add(action);
  }

  void send(Object target, byte[] payload, boolean isForOne) {
    checkRunning();
    long promise = Mailboxes.promise(target, payload, isForOne);
    Outgoing message = new Outgoing(promise, target, payload, isForOne);
    promised.add(message);
    level.messages.add(message);
  }

  /**
   * Sends the committed messages, which are in the order of their promises, and withdraws the rest.
   */
  private void settleMessages(List<Outgoing> committed) {
    int next = 0;
    for (Outgoing message : promised) {
      boolean isSent = next < committed.size() && committed.get(next) == message;
      if (isSent) {
        next++;
      }
      Mailboxes.settle(message.promise, isSent, message.target, message.payload, message.isForOne);
    }
    promised.clear();
  }

  Error retry() {
    checkRunning();
    if (reads.isEmpty()) {
      throw new IllegalStateException("the transaction would sleep for ever: it has read no cell");
    }
    state = State.RETRYING;
    return new Restart();
  }

  private void checkRunning() {
    if (state != State.RUNNING) {
      throw new Restart();
    }
  }
}
