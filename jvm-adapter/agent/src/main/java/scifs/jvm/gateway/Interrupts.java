package scifs.jvm.gateway;

import scifs.jvm.job.ThreadInternals;

/** Passes the interrupts of a caller to its proxy, and the interrupt status back. */
final class Interrupts {
  /** Null between calls. */
  private Thread proxy;

  private long currentCall;

  /** The latest call whose caller has been interrupted. This may be known before it begins. */
  private long interruptedCall;

  synchronized void begin(long call, boolean isInterrupted) {
    proxy = Thread.currentThread();
    currentCall = call;
    if (isInterrupted || interruptedCall == call) {
      interrupt(call);
    }
  }

  synchronized void interrupt(long call) {
    interruptedCall = Math.max(interruptedCall, call);
    if (proxy != null && call == currentCall) {
      proxy.interrupt();
    }
  }

  synchronized void end(Message reply) {
    proxy = null;
    reply.putBoolean(interruptedCall == currentCall);
    reply.putBoolean(Thread.interrupted());
  }

  /** Gives the caller the status that the method has left. */
  static void readOutcome(Message reply) {
    boolean wasDelivered = reply.getBoolean();
    boolean isStillSet = reply.getBoolean();
    if (isStillSet && !wasDelivered) {
      ThreadInternals.interrupt(Thread.currentThread());
    } else if (wasDelivered && !isStillSet) {
      Thread.interrupted();
    }
  }
}
