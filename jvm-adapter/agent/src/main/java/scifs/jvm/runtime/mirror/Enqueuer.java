package scifs.jvm.runtime.mirror;

import java.lang.ref.Reference;
import scifs.jvm.patch.Bridge;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.heap.ServiceThread;
import scifs.jvm.runtime.monitor.Asleep;
import scifs.jvm.runtime.monitor.ThreadContext;

/**
 * Enqueues the references whose shared referents have died. The collector's thread cannot, because
 * a queue may be shared. Several JVMs may enqueue one shared reference, and its queue ignores all
 * but the first.
 */
final class Enqueuer implements Runnable {
  private Enqueuer() {}

  static void start() {
    Thread thread = new ServiceThread("scifs-enqueuer", new Enqueuer());
    synchronized (Heap.LOCK) {
      DeadReferences.setConsumer(thread);
    }
    thread.start();
  }

  @Override
  public void run() {
    ThreadContext context = ThreadContext.of(Thread.currentThread());
    while (true) {
      if (!enqueueNext()) {
        Thread.interrupted();
        Asleep.parkInJvm(context, false, 0);
      }
    }
  }

  /** Returns false if there is nothing to do. */
  private static boolean enqueueNext() {
    Reference<?> reference;
    long address;
    synchronized (Heap.LOCK) {
      reference = DeadReferences.take();
      address = reference == null ? DeadReferences.takeAddress() : 0;
    }
    if (address != 0) {
      reference = (Reference<?>) Materializer.materializePinned(address);
    }
    if (reference != null) {
      enqueue(reference);
    }
    return reference != null;
  }

  @Bridge("java/lang/ref/Reference.enqueueFromPending")
  private static native void enqueue(Reference<?> reference);
}
