package scifs.jvm.runtime.mirror;

import static scifs.jvm.runtime.heap.Heap.U;

import jdk.internal.vm.annotation.ForceInline;
import scifs.jvm.patch.OnEntry;
import scifs.jvm.rewrite.Names;
import scifs.jvm.runtime.object.Jdk;

/**
 * Notes that a {@link StackOverflowError} may have kept stores from being recorded.
 *
 * <p>A barrier follows its store, so it can overflow when the store has happened. Preventing that
 * would slow down every barrier. Instead, a note is left before any handler gets the error, and the
 * next publication compares all mirrors with their twins.
 *
 * <p>The note is a static field that the image adds to the error's class. A handler has loaded that
 * class already, whereas loading any other could overflow the stack again.
 */
public final class Overflows {
  private static final long NOTE = Jdk.offset(StackOverflowError.class, Names.OVERFLOW_NOTE);

  private Overflows() {}

  @OnEntry("java/lang/Thread.dispatchUncaughtException")
  public static void onUncaught(Thread thread, Throwable error) {
    if (error instanceof StackOverflowError) {
      note();
    } else if (error instanceof OutOfMemoryError exhaustion) {
      Pressure.explain(exhaustion);
    }
  }

  /** Says that a store may not have been recorded. */
  static void note() {
    U.putBooleanVolatile(StackOverflowError.class, NOTE, true);
  }

  @ForceInline
  static boolean isNoted() {
    return U.getBooleanVolatile(StackOverflowError.class, NOTE);
  }

  /** Removes the note. The stores of every thread that has left it are visible afterwards. */
  static void clear() {
    U.putBooleanVolatile(StackOverflowError.class, NOTE, false);
  }
}
