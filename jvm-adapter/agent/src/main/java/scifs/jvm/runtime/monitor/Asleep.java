package scifs.jvm.runtime.monitor;

import scifs.jvm.runtime.Native;

/**
 * The waits during which a thread counts as asleep for {@link Epochs}. Otherwise each wakeup would
 * make the next publication inspect the blocks of all epochs that have passed meanwhile.
 */
public final class Asleep {
  private Asleep() {}

  /** Returns once {@link Parker#wake} is called with this thread's page, or for no reason. */
  public static void awaitWakeup(long page) {
    await(page + Parker.LOCAL, Long.MAX_VALUE);
  }

  /** Returns once {@link Parker#answer} is called, the time has passed, or for no reason. */
  public static void awaitAnswer(long page, long nanos) {
    await(page + Parker.ANSWER, nanos);
  }

  static void await(long word, long nanos) {
    ThreadContext context = ThreadContext.of(Thread.currentThread());
    Epochs.fallAsleep(context);
    try {
      Parker.await(word, nanos);
    } finally {
      Epochs.wakeUp(context);
    }
  }

  /** Waits for one of the daemon's messages, like {@link Native#receive}. */
  public static byte[] receive(long subscription, long nanos) {
    ThreadContext context = ThreadContext.of(Thread.currentThread());
    Epochs.fallAsleep(context);
    try {
      return Native.receive(subscription, nanos);
    } finally {
      Epochs.wakeUp(context);
    }
  }
}
