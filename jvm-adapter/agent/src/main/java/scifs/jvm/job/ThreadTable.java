package scifs.jvm.job;

import java.util.LinkedHashMap;
import java.util.Map;

/** The threads of a job. */
final class ThreadTable {
  /** The live threads that the application has started, by ID. */
  private final Map<Long, Thread> live = new LinkedHashMap<>();

  private int nonDaemons;
  private int unnamed;

  synchronized int nextNumber() {
    return unnamed++;
  }

  /** The thread is null for one that is not shared. */
  synchronized void add(Thread thread, long id, boolean isDaemon) {
    if (thread != null) {
      live.put(id, thread);
    }
    nonDaemons += isDaemon ? 0 : 1;
  }

  synchronized void remove(long id, boolean isDaemon) {
    live.remove(id);
    if (!isDaemon && --nonDaemons == 0) {
      notifyAll();
    }
  }

  synchronized Thread[] list() {
    return live.values().toArray(new Thread[0]);
  }

  synchronized void awaitLast() {
    while (nonDaemons > 0) {
      Job.waitUninterruptibly(this);
    }
  }
}
