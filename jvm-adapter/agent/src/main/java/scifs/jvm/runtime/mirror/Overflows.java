package scifs.jvm.runtime.mirror;

import static scifs.jvm.runtime.heap.Heap.U;

import jdk.internal.vm.annotation.ForceInline;
import scifs.jvm.patch.OnEntry;

/**
 * Notes that a {@link StackOverflowError} may have kept stores from being recorded.
 *
 * <p>A barrier follows its store, so it can overflow when the store has happened. Preventing that
 * would slow down every barrier. Instead, each handler that catches the error leaves a note, and
 * the next publication compares all mirrors with their twins.
 */
public final class Overflows {
  /**
   * A handler may have no room for a call. It sets the element whose index is the result of {@code
   * instanceof}, so only the second one has a meaning.
   */
  public static final boolean[] CAUGHT = new boolean[2];

  private static final int NOTE = 1;

  private Overflows() {}

  @OnEntry("java/lang/Thread.dispatchUncaughtException")
  public static void onUncaught(Thread thread, Throwable error) {
    if (error instanceof StackOverflowError) {
      note();
    }
  }

  /** Says that a store may not have been recorded. */
  static void note() {
    CAUGHT[NOTE] = true;
  }

  @ForceInline
  static boolean isNoted() {
    return CAUGHT[NOTE];
  }

  /** Removes the note. The stores of every thread that has left it are visible afterwards. */
  static void clear() {
    CAUGHT[NOTE] = false;
    U.fullFence();
  }
}
