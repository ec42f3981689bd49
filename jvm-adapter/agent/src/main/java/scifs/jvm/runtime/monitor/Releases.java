package scifs.jvm.runtime.monitor;

import jdk.internal.vm.annotation.DontInline;
import jdk.internal.vm.annotation.ForceInline;

/** Empties a thread's store buffer before it does anything that another thread can wait for. */
public final class Releases {
  /** The number of this JVM's threads that buffer stores. A thread sees at least its own count. */
  private static int buffering;

  private Releases() {}

  /** Adds to the number of threads that buffer stores. */
  public static synchronized void countBuffering(int change) {
    buffering += change;
  }

  @ForceInline
  public static boolean isAnyThreadBuffering() {
    return buffering != 0;
  }

  /** Precedes every action that can start a happens-before edge. */
  @ForceInline
  public static void prepare() {
    if (buffering != 0) {
      drainOwnBuffer();
    }
  }

  @DontInline
  private static void drainOwnBuffer() {
    ThreadContext context = ThreadContext.find(Thread.currentThread());
    if (context == null || context.storeBuffer == null) {
      return;
    }
    try {
      context.storeBuffer.run();
    } catch (StackOverflowError e) {
      // The caller must still leave its monitor. Readers wait for the stores that remain buffered.
    }
  }
}
