package scifs.jvm.runtime.mirror;

import java.util.concurrent.atomic.AtomicInteger;
import scifs.jvm.runtime.monitor.ThreadContext;

/**
 * Knows whether the adapter is holding up a thread that would be running by now in plain Java.
 *
 * <p>Programs assume that a thread has started its task after a short sleep. MALLET, for one, takes
 * a worker that has not started for one that has finished. The first task in a JVM waits for
 * classes and objects far longer than that, so a sleep in another JVM lasts until the stall is
 * over. The same goes for a later task, whose thread first has to acquire its input.
 */
public final class Stalls {
  /** Waiting counts as a stall for this long after another JVM has started a thread here. */
  private static final long START_NANOS = 3_000_000_000L;

  /** A starting thread runs at most this long between two classes, even on a busy machine. */
  private static final long CLASS_GAP_NANOS = 150_000_000;

  private static final AtomicInteger WAITING = new AtomicInteger();

  /** Counts the threads that are in an acquire or a release that involves another JVM. */
  private static final AtomicInteger SYNCHRONIZING = new AtomicInteger();

  // A race on these only changes how long other JVMs sleep.
  private static volatile long startingUntil = System.nanoTime();
  private static volatile long stalledUntil = startingUntil;
  private static volatile long synchronizedAt = startingUntil;

  private Stalls() {}

  /** Notes that this JVM, or a thread in it, is starting on behalf of another JVM. */
  public static void afterLaunch() {
    startingUntil = System.nanoTime() + START_NANOS;
  }

  /** Precedes a wait for a class or an object of another JVM. */
  public static void beginWaiting() {
    WAITING.incrementAndGet();
  }

  public static void endWaiting() {
    afterLoading();
    WAITING.decrementAndGet();
  }

  public static void afterLoading() {
    ThreadContext.ownActivity().fetches++;
    long now = System.nanoTime();
    if (now - startingUntil < 0) {
      stalledUntil = now + CLASS_GAP_NANOS;
    }
  }

  static void beginSynchronizing() {
    SYNCHRONIZING.incrementAndGet();
  }

  static void endSynchronizing() {
    synchronizedAt = System.nanoTime();
    SYNCHRONIZING.decrementAndGet();
  }

  /** Returns whether no thread has synchronized with another JVM for this long. */
  static boolean isQuietFor(long nanos) {
    return SYNCHRONIZING.get() == 0 && System.nanoTime() - synchronizedAt >= nanos;
  }

  static boolean isStalled() {
    long now = System.nanoTime();
    return now - stalledUntil < 0 || WAITING.get() > 0 && now - startingUntil < 0;
  }
}
