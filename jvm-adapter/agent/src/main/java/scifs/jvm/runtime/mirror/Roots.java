package scifs.jvm.runtime.mirror;

import scifs.jvm.runtime.heap.Longs;

/**
 * The addresses that a collection must treat as live although they may have had no mirror at its
 * start. All methods require the heap's lock.
 */
final class Roots {
  /** Addresses whose mirrors are being created without the lock. */
  private static final Longs PINNED = new Longs();

  /** Null outside of marking. */
  private static Longs logged;

  private Roots() {}

  /** Keeps an object alive in the current collection. */
  static void log(long address) {
    if (logged != null && address != 0) {
      logged.add(address);
    }
  }

  /** Returns what has been logged since the previous call, and starts or stops logging. */
  static Longs takeLog(boolean keepsLogging) {
    Longs taken = logged == null ? new Longs() : logged;
    logged = keepsLogging ? new Longs() : null;
    return taken;
  }

  /** Keeps an object alive in every collection until it is unpinned. */
  static void pin(long address) {
    PINNED.add(address);
    // The current collection may have read the pinned addresses already.
    log(address);
  }

  static void unpin(long address) {
    PINNED.remove(address);
  }

  static void addPinned(Longs roots) {
    roots.addAll(PINNED);
  }
}
