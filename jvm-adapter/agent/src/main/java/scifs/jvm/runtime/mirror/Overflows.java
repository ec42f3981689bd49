package scifs.jvm.runtime.mirror;

import static scifs.jvm.runtime.heap.Heap.U;

import jdk.internal.vm.annotation.ForceInline;
import scifs.jvm.patch.OnEntry;
import scifs.jvm.rewrite.Names;
import scifs.jvm.runtime.Native;
import scifs.jvm.runtime.heap.Heap;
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

  private static volatile boolean hasExplained;

  private Overflows() {}

  @OnEntry("java/lang/Thread.dispatchUncaughtException")
  public static void onUncaught(Thread thread, Throwable error) {
    if (error instanceof StackOverflowError) {
      note();
    } else if (error instanceof OutOfMemoryError exhaustion) {
      explain(exhaustion);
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

  /** Says what to change, the first time that a thread dies because the JVM's own heap is full. */
  private static void explain(OutOfMemoryError error) {
    String message = error.getMessage();
    if (hasExplained || message == null || !message.startsWith("Java heap space")) {
      return;
    }
    hasExplained = true;
    try {
      Native.warn(
          "scifs: "
              + Heap.jvmName()
              + " has filled its heap of "
              + (Runtime.getRuntime().maxMemory() >> 20)
              + " MiB; raise -Xmx if its machine has room, or store large structures in a static"
              + " field before you fill them, so that they can move to the cluster's memory");
    } catch (OutOfMemoryError e) {
      // The program's handler must still get the original error.
    }
  }
}
