package scifs.jvm.runtime;

/**
 * Takes part in collections of the shared heap.
 *
 * <p>The roots are the mirrors that survive a collection of the JVM's own heap. From then until
 * marking ends, every address that gets a mirror or is copied without one is logged. A thread can
 * thus hold only objects that will be marked, and storing a reference needs no barrier.
 */
final class Collector implements Runnable {
  // The phases of scifs_heap::gc.
  private static final int CLEAR = 1;
  private static final int ARM = 2;
  private static final int MARK = 4;

  /** Addresses whose mirrors are being created outside {@link Heap#LOCK}. */
  static final Longs PINNED = new Longs();

  /** Null outside of marking. */
  private static Longs logged;

  /** Keeps an object alive in the current collection. Requires {@link Heap#LOCK}. */
  static void log(long address) {
    if (logged != null && address != 0) {
      logged.add(address);
    }
  }

  static boolean isMarking() {
    return logged != null;
  }

  @Override
  public void run() {
    while (true) {
      int phase = Native.awaitPhase();
      if (phase == CLEAR) {
        synchronized (Heap.LOCK) {
          Mirrors.weaken();
        }
        Referents.purge();
        System.gc();
      }
      synchronized (Heap.LOCK) {
        Longs roots = logged == null ? new Longs() : logged;
        if (phase == ARM) {
          Mirrors.addRoots(roots);
          for (long address : PINNED.toArray()) {
            roots.add(address);
          }
        }
        logged = phase >= ARM && phase <= MARK ? new Longs() : null;
        Native.enterPhase(phase, roots.toArray());
      }
    }
  }
}
