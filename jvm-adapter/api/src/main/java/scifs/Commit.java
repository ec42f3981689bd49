package scifs;

import java.util.Map;
import java.util.concurrent.atomic.AtomicReference;

/**
 * The redo log of a transaction, which commits by becoming the {@link Ledger}'s latest. Any thread
 * can then apply it, so the death of a JVM neither leaves half an update nor blocks the others.
 */
final class Commit {
  final long stamp;
  private final Cell<?>[] cells;
  private final Cell.Version[] versions;
  private volatile boolean isApplied;

  Commit(long stamp, Map<Cell<?>, Object> writes) {
    this.stamp = stamp;
    cells = writes.keySet().toArray(new Cell<?>[0]);
    versions = new Cell.Version[cells.length];
    for (int i = 0; i < cells.length; i++) {
      versions[i] = new Cell.Version(stamp, writes.get(cells[i]));
    }
  }

  /** Stores the values. The stamps keep a thread that is late from overwriting newer ones. */
  void apply() {
    if (isApplied) {
      return;
    }
    for (int i = 0; i < cells.length; i++) {
      AtomicReference<Cell.Version> target = cells[i].version;
      Cell.Version old = target.get();
      // If this fails, another thread has stored this version or a later one.
      if (old.stamp() < stamp) {
        target.compareAndSet(old, versions[i]);
      }
    }
    isApplied = true;
  }
}
