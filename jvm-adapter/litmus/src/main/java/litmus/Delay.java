package litmus;

/** Lets other actors get between two accesses, although a page takes long to reach them. */
final class Delay {
  /** This is about the time for a few moves of a page. */
  private static final long NANOS_MAX = 2_000_000;

  private Delay() {}

  /** Spins, because a sleep, a yield or a random generator would itself order the accesses. */
  static void random() {
    long start = System.nanoTime();
    long nanos = (start * 0x9E3779B97F4A7C15L >>> 32) % NANOS_MAX;
    while (System.nanoTime() - start < nanos) {}
  }

  /**
   * Lets a plain store reach other JVMs as it would reach other processors, at once. The memory
   * model gives a yield no meaning, so the store is still a race.
   */
  static void letRace() {
    Thread.yield();
  }
}
