package scifs.jvm.runtime.mirror;

import java.util.Set;
import java.util.function.LongPredicate;
import scifs.jvm.runtime.heap.Heap;

/**
 * Gets rid of mirrors that no thread uses. The other mirrors stop referring to them, so that the
 * JVM's collector finds out which those are. The next use of one creates it again.
 *
 * <p>This also saves time. A program often creates the buffers of a worker that then runs in
 * another JVM, as BBMap does. For as long as the first JVM has their mirrors, it fetches every
 * change.
 */
final class Eviction {
  private static final long REFRESH_NANOS_MIN = 100_000_000;

  /** The time for less than this is mostly latency, which an eviction does not save. */
  private static final long REFRESH_BYTES_MIN = 4 << 20;

  /** An eviction waits until refreshes have taken this many times as long as the previous one. */
  private static final long REFRESH_PER_EVICTION_TIME = 2;

  /** If most evicted mirrors were still in use, the next eviction waits this many times longer. */
  private static final long BACKOFF = 4;

  private static long refreshNanosMax = REFRESH_NANOS_MIN;

  /** What the previous eviction has tried to get rid of. */
  private static Set<Long> evicted = Set.of();

  private Eviction() {}

  /** Evicts the mirrors that keep being refreshed, once that has cost more than evicting them. */
  static void evictIfRefreshesCostMore() {
    if (Refreshes.nanos() < refreshNanosMax || Refreshes.bytes() < REFRESH_BYTES_MIN) {
      return;
    }
    long start = System.nanoTime();
    Set<Long> busy;
    synchronized (Heap.LOCK) {
      busy = Refreshes.takeBusyMirrors();
    }
    int returned = 0;
    for (Long address : busy) {
      returned += evicted.contains(address) ? 1 : 0;
    }
    evicted = busy;
    if (2 * returned >= busy.size()) {
      refreshNanosMax *= busy.isEmpty() ? 1 : BACKOFF;
      return;
    }
    evict(address -> busy.contains(address));
    System.gc();
    long nanos = REFRESH_PER_EVICTION_TIME * (System.nanoTime() - start);
    refreshNanosMax = Math.max(REFRESH_NANOS_MIN, nanos);
  }

  static void evictAll() {
    synchronized (Heap.LOCK) {
      Deferrals.giveUpAll();
    }
    evict(address -> true);
  }

  private static void evict(LongPredicate isChosen) {
    // The first publication starts an epoch that the threads must leave before the second.
    Publication.attempt();
    Publication.settle();
    synchronized (Heap.LOCK) {
      Mirrors.weaken();
      Set<Long> unsettled = Changes.unsettledAddresses();
      for (long address : Mirrors.addresses()) {
        Object mirror = Mirrors.peek(address);
        boolean isReplica = mirror != null && Block.twinBytes(mirror, address) > 0;
        if (isReplica && !unsettled.contains(address)) {
          Replicas.forgetReferences(mirror, address, isChosen);
        }
      }
    }
  }
}
