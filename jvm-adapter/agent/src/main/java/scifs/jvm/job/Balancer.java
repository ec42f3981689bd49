package scifs.jvm.job;

import java.util.HashMap;
import java.util.Map;

/**
 * Spreads threads evenly. The threads of one <em>group</em>, such as a loop, usually run at the
 * same time, so their balance matters more than that of all threads.
 */
final class Balancer {
  /** The live threads on one rank. An array of numbers would be on a lazy page of its own. */
  private static final class Count {
    int threads;
  }

  private final Count[] total;
  private final Map<String, Count[]> byGroup = new HashMap<>();
  private int lastRank;
  private boolean hasLeftFirstRank;

  Balancer(int size) {
    total = newCounts(size);
  }

  private static Count[] newCounts(int size) {
    Count[] counts = new Count[size];
    for (int rank = 0; rank < size; rank++) {
      counts[rank] = new Count();
    }
    return counts;
  }

  /**
   * Counts a thread on the required rank, or on the least loaded one if that is -1. Returns the
   * rank.
   */
  synchronized int add(String group, int required) {
    if (!byGroup.containsKey(group)) {
      byGroup.put(group, newCounts(total.length));
    }
    Count[] ofGroup = byGroup.get(group);
    int rank = required;
    if (rank < 0) {
      rank = leastLoaded(ofGroup);
      lastRank = rank;
    }
    ofGroup[rank].threads++;
    total[rank].threads++;
    hasLeftFirstRank |= rank > 0;
    return rank;
  }

  /** Ranks with the same load take turns. */
  private int leastLoaded(Count[] ofGroup) {
    int best = (lastRank + 1) % total.length;
    for (int step = 2; step <= total.length; step++) {
      int rank = (lastRank + step) % total.length;
      int difference = ofGroup[rank].threads - ofGroup[best].threads;
      if (difference < 0 || (difference == 0 && total[rank].threads < total[best].threads)) {
        best = rank;
      }
    }
    return best;
  }

  synchronized void remove(String group, int rank) {
    Count[] ofGroup = byGroup.get(group);
    ofGroup[rank].threads--;
    total[rank].threads--;
    for (Count count : ofGroup) {
      if (count.threads > 0) {
        return;
      }
    }
    byGroup.remove(group);
  }

  /** Returns whether there are several threads, and none has run outside of rank 0. */
  synchronized boolean isUsingOnlyFirstRank() {
    return !hasLeftFirstRank && total[0].threads > 1;
  }
}
