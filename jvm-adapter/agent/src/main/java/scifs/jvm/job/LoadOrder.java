package scifs.jvm.job;

import java.util.ArrayList;
import java.util.BitSet;
import java.util.HashMap;
import java.util.List;
import java.util.Map;

/**
 * The order in which a loader has defined its classes. Another JVM that runs the same code needs
 * them in about the same order, so it gets a class's neighbours with the class.
 */
final class LoadOrder {
  /** The superclasses of a class come before it. */
  private static final int BEFORE = 8;

  private static final int AFTER = 24;

  private final List<Class<?>> classes = new ArrayList<>();
  private final Map<Class<?>, Integer> positions = new HashMap<>();
  private final Map<Integer, BitSet> takenByRank = new HashMap<>();

  synchronized void add(Class<?> type) {
    positions.put(type, classes.size());
    classes.add(type);
  }

  /** Returns the neighbours that a rank has not got yet. An unknown class has none. */
  synchronized List<Class<?>> takeNeighbours(Class<?> type, int rank) {
    List<Class<?>> neighbours = new ArrayList<>();
    Integer position = positions.get(type);
    if (position == null) {
      return neighbours;
    }
    takenByRank.putIfAbsent(rank, new BitSet());
    BitSet taken = takenByRank.get(rank);
    taken.set(position);
    int end = Math.min(classes.size(), position + AFTER);
    for (int i = Math.max(0, position - BEFORE); i < end; i++) {
      if (!taken.get(i)) {
        taken.set(i);
        neighbours.add(classes.get(i));
      }
    }
    return neighbours;
  }
}
