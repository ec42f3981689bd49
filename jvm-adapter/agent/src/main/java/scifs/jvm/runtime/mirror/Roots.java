package scifs.jvm.runtime.mirror;

import scifs.jvm.runtime.heap.Lane;
import scifs.jvm.runtime.heap.Longs;

/**
 * The addresses that a collection must treat as live although they may have had no mirror at its
 * start. Each {@link Lane} has its own lists, and the collector reads them while it holds all.
 */
public final class Roots {
  /** Addresses whose mirrors are being created outside the lane. */
  private static final Longs[] PINNED = Longs.perLane();

  /** Null outside of marking. */
  private static Longs[] logged;

  private Roots() {}

  /** Keeps an object alive in the current collection. */
  public static void log(Lane lane, long address) {
    if (logged != null && address != 0) {
      logged[lane.number].add(address);
    }
  }

  /** Returns what has been logged since the previous call, and starts or stops logging. */
  static Longs takeLog(boolean keepsLogging) {
    Longs taken = logged == null ? new Longs() : Longs.concatenate(logged);
    logged = keepsLogging ? Longs.perLane() : null;
    return taken;
  }

  /** Keeps an object alive in every collection until it is unpinned. */
  static void pin(Lane lane, long address) {
    PINNED[lane.number].add(address);
    // The current collection may have read the pinned addresses already.
    log(lane, address);
  }

  static void unpin(Lane lane, long address) {
    PINNED[lane.number].remove(address);
  }

  static void addPinned(Longs roots) {
    roots.addAll(Longs.concatenate(PINNED));
  }
}
