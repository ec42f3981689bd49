package scifs.jvm.runtime.mirror;

import static scifs.jvm.runtime.heap.Heap.U;

import scifs.jvm.runtime.Native;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.heap.ServiceThread;
import scifs.jvm.runtime.mirror.Requests.Kind;
import scifs.jvm.runtime.monitor.Asleep;
import scifs.jvm.runtime.monitor.Parker;
import scifs.jvm.runtime.monitor.ThreadContext;
import scifs.jvm.runtime.object.Jdk;

/** Answers the {@link Requests} of other JVMs, and shares the rest of a large graph in between. */
final class Publisher implements Runnable {
  /** The handles of the application's subscriptions are never zero. */
  private static final long SUBSCRIPTION = 0;

  /** A received message has one byte before its payload. */
  private static final int PAYLOAD = 1;

  /** The heap's lock is not fair, so other threads need time to wake up between two portions. */
  private static final long PORTION_GAP_NANOS = 300_000;

  private Publisher() {}

  static void start() {
    Native.subscribe(SUBSCRIPTION, ChangeLog.slotOf(Peers.rank()));
    new ServiceThread("scifs-publisher", new Publisher()).start();
  }

  /** HotSpot delays its exit by 300 ms if any thread is in native code. */
  static void stop() {
    Requests.send(Peers.rank(), Kind.STOP, 0, 0);
  }

  @Override
  public void run() {
    ThreadContext.of(Thread.currentThread()).isPassive = true;
    boolean isStopped = false;
    while (!isStopped) {
      try {
        long nanos = Publication.hasBacklog() ? PORTION_GAP_NANOS : Long.MAX_VALUE;
        byte[] message = Asleep.receive(SUBSCRIPTION, nanos);
        if (message != null) {
          isStopped = !answer(message);
        } else if (Publication.hasBacklog()) {
          Publication.attemptPortion();
        }
      } catch (OutOfMemoryError e) {
        // The program may recover from this, and the other JVM repeats its request.
      }
    }
    Native.unsubscribe(SUBSCRIPTION);
  }

  /** Returns false if the message is the last one. */
  private static boolean answer(byte[] message) {
    if (message.length == 0) {
      return true;
    }
    Kind kind = Kind.values()[message[PAYLOAD + Requests.KIND]];
    if (kind == Kind.STOP) {
      return false;
    }
    long operand = wordAt(message, Requests.OPERAND);
    long page = wordAt(message, Requests.PARKER_PAGE);
    long number = wordAt(message, Requests.NUMBER);
    boolean isGranted = true;
    try {
      if (kind == Kind.COUNT_LATECOMERS) {
        int count = Latecomers.count(page, operand, wordAt(message, Requests.WORDS));
        Parker.setResult(page, Requests.resultOf(number, count));
      } else if (kind == Kind.NAME) {
        // Sharing the array at once saves the other JVM a second request.
        long address = Deferrals.nameRequested(operand);
        serve(address == 0 ? Kind.PUBLISH : Kind.SHARE, address);
      } else {
        serve(kind, operand);
      }
    } catch (OutOfMemoryError e) {
      isGranted = false;
    }
    if (isGranted) {
      // The heap itself shows whether these kinds of request have been served.
      Parker.answer(page, kind == Kind.SHARE || kind == Kind.PUBLISH ? 0 : number);
    } else {
      Parker.answer(page, -number);
    }
    return true;
  }

  private static long wordAt(byte[] message, int offset) {
    return U.getLongUnaligned(message, Jdk.ARRAY_BASE + PAYLOAD + offset);
  }

  private static void serve(Kind kind, long operand) {
    Object requested = null;
    synchronized (Heap.LOCK) {
      if (kind == Kind.SHARE) {
        requested = Mirrors.find(operand);
        Naming.wantRequested(operand);
      } else if (kind != Kind.PUBLISH && !hasDirtyFlag(kind == Kind.PUBLISH_FLAGS)) {
        return;
      }
    }
    Publication.answer(requested);
  }

  private static boolean hasDirtyFlag(boolean mustDiffer) {
    for (Block block = Changes.firstDirty(); block != null; block = block.next) {
      if (mustDiffer ? Replicas.hasChangedFlag(block) : block.hasFlag()) {
        return true;
      }
    }
    return false;
  }
}
