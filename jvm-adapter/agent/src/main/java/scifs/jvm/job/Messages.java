package scifs.jvm.job;

import java.lang.ref.Reference;
import java.util.concurrent.atomic.AtomicLong;
import scifs.jvm.patch.Intercept;
import scifs.jvm.runtime.Native;
import scifs.jvm.runtime.mirror.Coherence;
import scifs.jvm.runtime.mirror.Promotion;

/** Implements {@code scifs.Mailboxes} with the daemon's messages to the address of an object. */
public final class Messages {
  private static final AtomicLong HANDLES = new AtomicLong();

  private Messages() {}

  /** A subscription can outlive its job in the heap, and must not name one of a later job. */
  private static long newHandle() {
    return Job.salt() | HANDLES.incrementAndGet();
  }

  @Intercept("scifs/Mailboxes.open")
  public static long open(Object target) {
    long handle = newHandle();
    Native.subscribe(handle, Promotion.share(target));
    return handle;
  }

  @Intercept("scifs/Mailboxes.close")
  public static void close(long handle) {
    Native.unsubscribe(handle);
  }

  @Intercept("scifs/Mailboxes.receive")
  public static byte[] receive(long handle, long nanos) {
    byte[] message = Native.receive(handle, nanos);
    Coherence.catchUp();
    return message;
  }

  /** The payload is a local array, like that of a promise. */
  @Intercept("scifs/Mailboxes.send")
  public static int send(Object target, byte[] payload, boolean isForOne) {
    // Sending is a release, and receiving is an acquire.
    Coherence.publish();
    int reached = Native.send(Promotion.share(target), payload, isForOne);
    Reference.reachabilityFence(target);
    return reached;
  }

  @Intercept("scifs/Mailboxes.promise")
  public static long promise(Object target, byte[] payload, boolean isForOne) {
    long handle = newHandle();
    Native.promise(handle, Promotion.share(target), payload, isForOne);
    return handle;
  }

  @Intercept("scifs/Mailboxes.settle")
  public static void settle(long handle, boolean isSent) {
    Coherence.publish();
    Native.settle(handle, isSent);
  }
}
