package scifs.jvm.runtime.mirror;

/**
 * Limits the share of the time for which sleeps are prolonged. Waiting adds to a debt, which
 * shrinks as time passes. A race on it only changes how long threads sleep.
 */
final class Allowance {
  /** Threads may wait for this long before the limit applies. */
  private static final long CREDIT_NANOS = 3_000_000_000L;

  private final int debtPerWait;
  private volatile long debtPaidAt = System.nanoTime();

  /** In the long run, threads wait for one part in this many. */
  Allowance(int parts) {
    debtPerWait = parts;
  }

  /** Adds the time that a thread has waited, and returns whether it may go on waiting. */
  boolean charge(long nanos) {
    long now = System.nanoTime();
    long debt = Math.max(0, debtPaidAt - now) + debtPerWait * nanos;
    long debtMax = debtPerWait * CREDIT_NANOS;
    debtPaidAt = now + Math.min(debt, debtMax);
    return debt < debtMax;
  }
}
