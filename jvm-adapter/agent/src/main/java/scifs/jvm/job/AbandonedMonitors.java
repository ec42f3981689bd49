package scifs.jvm.job;

import java.util.Map;
import java.util.StringJoiner;
import java.util.TreeMap;
import scifs.jvm.runtime.Native;
import scifs.jvm.runtime.type.HeapType;

/** Tells the user at the start of a job, instead of midway, that its heap has seen a crash. */
final class AbandonedMonitors {
  private AbandonedMonitors() {}

  /** The job goes on, because it may never need those objects. */
  static void report() {
    Map<String, Integer> countsByClass = new TreeMap<>();
    for (String type : Native.abandonedTypes().lines().toList()) {
      countsByClass.merge(HeapType.classIn(type), 1, Integer::sum);
    }
    if (countsByClass.isEmpty()) {
      return;
    }
    StringJoiner list = new StringJoiner(", ");
    for (Map.Entry<String, Integer> entry : countsByClass.entrySet()) {
      list.add(entry.getValue() + " of " + entry.getKey());
    }
    Native.warn(
        "scifs: JVMs have ended while they held monitors in this heap ("
            + list
            + "), so the data under them may be inconsistent, and locking one ends the job;"
            + " rebuild the heap, or accept the data with scifs heap unlock");
  }
}
