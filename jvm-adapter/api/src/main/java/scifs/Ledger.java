package scifs;

import java.util.Map;
import java.util.concurrent.atomic.AtomicReference;
import java.util.concurrent.locks.LockSupport;

/** Orders the commits of all programs that share a heap. */
final class Ledger {
  static final Ledger INSTANCE = Cluster.bindIfAbsent("scifs.Ledger", new Ledger());

  private static final long POLL_NANOS = 200_000;

  /**
   * A starving transaction's request that others hold back their commits. It expires, because its
   * JVM may die.
   *
   * @param ticket the stamp at which the transaction began; the oldest takes precedence
   * @param nanos how long each other transaction waits
   */
  record PriorityClaim(long ticket, long nanos) {}

  private final AtomicReference<Commit> latest = new AtomicReference<>(new Commit(0, Map.of()));
  private final AtomicReference<PriorityClaim> claim = new AtomicReference<>();

  /** Returns the latest commit, after making sure that the cells have its values. */
  Commit settle() {
    Commit commit = latest.get();
    commit.apply();
    return commit;
  }

  /** Commits, unless another transaction has done so since {@code previous}. */
  boolean append(Commit previous, Map<Cell<?>, Object> writes) {
    Commit next = new Commit(previous.stamp + 1, writes);
    if (!latest.compareAndSet(previous, next)) {
      return false;
    }
    next.apply();
    return true;
  }

  /** Installs a claim in place of the caller's previous one, which may be null. */
  void claim(PriorityClaim previous, PriorityClaim next) {
    while (true) {
      PriorityClaim other = claim.get();
      if (other != null && other != previous && other.ticket <= next.ticket) {
        outwait(other);
      } else if (claim.compareAndSet(other, next)) {
        return;
      }
    }
  }

  void release(PriorityClaim own) {
    claim.compareAndSet(own, null);
  }

  /** Waits for the end of a claim other than the caller's, and returns whether there was one. */
  boolean giveWay(PriorityClaim own) {
    PriorityClaim other = claim.get();
    if (other == null || other == own) {
      return false;
    }
    outwait(other);
    return true;
  }

  private void outwait(PriorityClaim other) {
    long start = System.nanoTime();
    // A pending interrupt would end every sleep at once.
    boolean wasInterrupted = false;
    while (claim.get() == other && System.nanoTime() - start < other.nanos) {
      wasInterrupted |= Thread.interrupted();
      LockSupport.parkNanos(POLL_NANOS);
    }
    release(other);
    if (wasInterrupted) {
      Thread.currentThread().interrupt();
    }
  }
}
