package scifs.jvm.gateway;

import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import scifs.jvm.job.Job;
import scifs.jvm.job.Node;
import scifs.jvm.patch.OnEntry;
import scifs.jvm.patch.OnReturn;
import scifs.jvm.runtime.Native;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.heap.ServiceThread;
import scifs.jvm.runtime.monitor.Asleep;
import scifs.jvm.runtime.object.Addresses;
import scifs.jvm.runtime.object.Jdk;

/**
 * Receives the daemon's messages for all {@link Line}s of this JVM, at the address of its {@link
 * Node}. A line has no subscription of its own, because the daemon allows only a few hundred, and
 * an interrupt could not end the wait for one.
 */
public final class Inbox implements Runnable {
  interface Recipient {
    /** The payload starts at {@link #PAYLOAD}. */
    void deliver(byte[] received);

    /** Says that messages may have been dropped, as happens when the daemon's queue is full. */
    void noteGap();
  }

  /** This is the daemon's limit. */
  static final int PAYLOAD_BYTES_MAX = 1024;

  /** A received message has one byte before its payload. */
  static final int PAYLOAD = 1;

  /** The offset in a payload of the number under which its recipient is registered. */
  static final int RECIPIENT = 0;

  /** The handles of other subscriptions are zero or count up from a multiple of 2^44. */
  private static final long SUBSCRIPTION = -1;

  /** A message to this recipient ends the thread. */
  private static final long STOP = 0;

  private static final Map<Long, Recipient> RECIPIENTS = new ConcurrentHashMap<>();

  private static volatile boolean isStarted;

  private Inbox() {}

  static synchronized void register(long number, Recipient recipient) {
    RECIPIENTS.put(number, recipient);
    if (!isStarted) {
      Native.subscribe(SUBSCRIPTION, Addresses.find(Job.here()));
      new ServiceThread("scifs-inbox", new Inbox()).start();
      isStarted = true;
    }
  }

  static void unregister(long number) {
    RECIPIENTS.remove(number);
  }

  /** If the JVM has exited, the job is ending, and the sender waits for that. */
  static void send(Node node, byte[] payload) {
    Native.send(Addresses.find(node), payload, true);
  }

  /** HotSpot delays its exit by 300 ms if any thread is in native code. */
  @OnEntry("java/lang/Shutdown.halt(")
  @OnReturn("java/lang/Shutdown.shutdown")
  public static void stop() {
    if (isStarted) {
      send(Job.here(), new byte[RECIPIENT + Long.BYTES]);
    }
  }

  @Override
  public void run() {
    boolean isStopped = false;
    boolean hasGap = false;
    while (!isStopped) {
      try {
        if (hasGap) {
          for (Recipient recipient : RECIPIENTS.values()) {
            recipient.noteGap();
          }
        }
        byte[] received = Asleep.receive(SUBSCRIPTION, Long.MAX_VALUE);
        hasGap = received != null && received.length == 0;
        isStopped = received != null && !hasGap && !deliver(received);
      } catch (OutOfMemoryError e) {
        // The program may recover from this, but the message is lost.
        hasGap = true;
      }
    }
    Native.unsubscribe(SUBSCRIPTION);
  }

  /** Returns false if the message is the last one. */
  private static boolean deliver(byte[] received) {
    long recipient = Heap.U.getLongUnaligned(received, Jdk.ARRAY_BASE + PAYLOAD + RECIPIENT);
    // A slot may have found its last message without the copy, and closed.
    Recipient found = RECIPIENTS.get(recipient);
    if (found != null) {
      found.deliver(received);
    }
    return recipient != STOP;
  }
}
