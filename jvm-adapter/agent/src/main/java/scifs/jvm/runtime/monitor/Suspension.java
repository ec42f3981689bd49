package scifs.jvm.runtime.monitor;

import scifs.jvm.runtime.Native;

/**
 * Stops the threads whose stores may go unrecorded; see {@link Epochs}. They may hold any lock but
 * the heap's, which the caller must hold. Until it has resumed them, it must therefore not lock
 * anything else, load a class, or run rewritten code that synchronizes.
 */
public final class Suspension {
  private final Thread[] threads;
  private final boolean[] isSuspended;

  public Suspension() {
    threads = Epochs.laggingThreads();
    isSuspended = new boolean[threads.length];
  }

  /** Returns whether every store is recorded from now until {@link #end}, which must follow. */
  public boolean begin() {
    for (int i = 0; i < threads.length; i++) {
      isSuspended[i] = Native.setSuspended(threads[i], true);
    }
    StackTraceElement[][] stacks = threads.length == 0 ? null : Epochs.dumpThreads(threads);
    for (int i = 0; i < threads.length; i++) {
      if (Epochs.isIdle(stacks[i])) {
        // It may be in a critical region of JNI, for whose end the JVM's collector waits.
        resume(i);
      } else if (!isSuspended[i]) {
        return false;
      }
    }
    return true;
  }

  public void end() {
    for (int i = 0; i < threads.length; i++) {
      resume(i);
    }
  }

  private void resume(int index) {
    if (isSuspended[index]) {
      Native.setSuspended(threads[index], false);
      isSuspended[index] = false;
    }
  }
}
