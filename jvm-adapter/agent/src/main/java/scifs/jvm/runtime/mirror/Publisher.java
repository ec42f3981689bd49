package scifs.jvm.runtime.mirror;

import static scifs.jvm.runtime.heap.Heap.U;

import scifs.jvm.runtime.Native;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.heap.ServiceThread;
import scifs.jvm.runtime.mirror.Requests.Kind;
import scifs.jvm.runtime.monitor.Parker;
import scifs.jvm.runtime.object.Jdk;

/** Answers the {@link Requests} of other JVMs. */
final class Publisher implements Runnable {
  /** The handles of the application's subscriptions are never zero. */
  private static final long SUBSCRIPTION = 0;

  /** A received message has one byte before its payload. */
  private static final int PAYLOAD = 1;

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
    boolean isStopped = false;
    while (!isStopped) {
      try {
        isStopped = !answer(Native.receive(SUBSCRIPTION, Long.MAX_VALUE));
      } catch (OutOfMemoryError e) {
        // The program may recover from this, and the other JVM repeats its request.
      }
    }
    Native.unsubscribe(SUBSCRIPTION);
  }

  /** Returns false if the message is the last one. */
  private static boolean answer(byte[] message) {
    if (message == null || message.length == 0) {
      return true;
    }
    Kind kind = Kind.values()[message[PAYLOAD + Requests.KIND]];
    if (kind == Kind.STOP) {
      return false;
    }
    long object = U.getLongUnaligned(message, Jdk.ARRAY_BASE + PAYLOAD + Requests.OBJECT);
    long page = U.getLongUnaligned(message, Jdk.ARRAY_BASE + PAYLOAD + Requests.PARKER_PAGE);
    boolean isGranted;
    try {
      isGranted = serve(kind, object);
    } catch (OutOfMemoryError e) {
      isGranted = false;
    }
    long number = U.getLongUnaligned(message, Jdk.ARRAY_BASE + PAYLOAD + Requests.NUMBER);
    if (isGranted) {
      // The heap itself shows whether any other kind of request has been served.
      Parker.answer(page, kind == Kind.PUBLISH_FLAGS ? number : 0);
    } else {
      Parker.answer(page, -number);
    }
    return true;
  }

  /** Returns false if a thread that would set a flag may be stalled. */
  private static boolean serve(Kind kind, long address) {
    Object requested = null;
    synchronized (Heap.LOCK) {
      if (kind == Kind.SHARE) {
        requested = Mirrors.find(address);
        Naming.wantRequested(address);
      } else if (kind == Kind.PUBLISH) {
        Contention.note(address);
      } else if (!hasChangedFlag()) {
        return !Stalls.isStalled();
      }
    }
    Publication.share(requested, null, null);
    return true;
  }

  private static boolean hasChangedFlag() {
    Block block = Changes.firstDirty();
    while (block != null && !Replicas.hasChangedFlag(block)) {
      block = block.next;
    }
    return block != null;
  }
}
