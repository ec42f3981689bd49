package scifs.jvm.gateway;

import jdk.internal.misc.Unsafe;
import scifs.jvm.job.Node;
import scifs.jvm.runtime.mirror.Coherence;
import scifs.jvm.runtime.monitor.Asleep;
import scifs.jvm.runtime.monitor.Parker;
import scifs.jvm.runtime.monitor.ThreadContext;
import scifs.jvm.runtime.object.Jdk;

/**
 * One end of shared memory through which two threads in different JVMs take turns to send messages.
 *
 * <p>Each end writes its messages to an <em>area</em> of its own, and sends a copy to the other
 * end's {@link Inbox}, so a short message moves no page. The receiver reads the sender's area only
 * if the copy is incomplete or may be lost. Messages are numbered, so each is taken exactly once.
 */
final class MessageSlot implements Inbox.Recipient {
  static final int CLIENT = 0;
  static final int SERVER = 1;

  private static final Unsafe U = Unsafe.getUnsafe();

  // Offsets in an area, and in a copy of it.
  private static final int RECIPIENT = Inbox.RECIPIENT;
  private static final int NUMBER = 8;
  private static final int LENGTH = 16;
  private static final int LOG_POSITION = 24;
  private static final int KEPT_PROMISE = 32;
  private static final int MESSAGE = 40;

  final Memory memory;
  private final Node peer;
  private final int areaBytes;

  /** The number under which this end gets messages. That of the other differs in the last bit. */
  private final long recipient;

  private final long ownArea;
  private final long peerArea;

  /** The number of the latest message that this end has sent or taken. The first is 1. */
  private long number;

  /** The latest message from this end, until the other has answered it. */
  private Message sent;

  /** The page of the thread that waits for a message. */
  private volatile long waiter;

  /** The latest copy from the other end, which may have been taken already. */
  private volatile byte[] copy;

  private volatile boolean mayHaveMissedCopy;

  /** The number of the latest message that the other end has acknowledged. */
  private volatile long acknowledged;

  /**
   * The two areas are at the start of the memory, and may be followed by the room for the bytes of
   * a read or write. The name is an even number that no other slot has.
   */
  MessageSlot(Memory memory, int areaBytes, long name, int side, Node peer) {
    this.memory = memory;
    this.areaBytes = areaBytes;
    this.peer = peer;
    recipient = name + side;
    ownArea = memory.address + (long) side * areaBytes;
    peerArea = memory.address + (long) (1 - side) * areaBytes;
    Inbox.register(recipient, this);
  }

  void close() {
    Inbox.unregister(recipient);
  }

  /** Starts to read the other end's message, or to write over it. */
  Message open() {
    long area = ownArea - memory.address;
    return new Message(memory, area + MESSAGE, area + areaBytes, 2L * areaBytes);
  }

  /** Lets the other end see everything that this JVM has published. */
  void send(Message message) {
    sent = message;
    long length = message.endAddress() - ownArea;
    U.putLong(ownArea + RECIPIENT, recipient ^ 1);
    U.putLong(ownArea + LENGTH, length);
    U.putLong(ownArea + KEPT_PROMISE, Coherence.keptPromise());
    U.putLong(ownArea + LOG_POSITION, Coherence.position());
    number++;
    U.putLongVolatile(null, ownArea + NUMBER, number);
    byte[] payload = new byte[length <= Inbox.PAYLOAD_BYTES_MAX ? (int) length : MESSAGE];
    U.copyMemory(null, ownArea, payload, Jdk.ARRAY_BASE, payload.length);
    Inbox.send(peer, payload);
  }

  /** Lets the other end release the objects of its message, without answering that. */
  void acknowledge() {
    byte[] payload = new byte[LENGTH];
    U.putLong(payload, Jdk.ARRAY_BASE + RECIPIENT, recipient ^ 1);
    U.putLong(payload, Jdk.ARRAY_BASE + NUMBER, number);
    Inbox.send(peer, payload);
  }

  @Override
  public void deliver(byte[] received) {
    if (received.length == Inbox.PAYLOAD + LENGTH) {
      acknowledged = U.getLongUnaligned(received, Jdk.ARRAY_BASE + Inbox.PAYLOAD + NUMBER);
    } else {
      copy = received;
    }
    wake();
  }

  @Override
  public void noteGap() {
    mayHaveMissedCopy = true;
    wake();
  }

  private void wake() {
    long page = waiter;
    if (page != 0) {
      Parker.wake(page);
    }
  }

  /** Waits for the next message, even if the thread is interrupted. */
  Message receive() {
    while (!awaitMessage()) {
      // The thread has slept, and looks again.
    }
    return open();
  }

  /** Returns whether a message has arrived. If not, it has slept once. */
  boolean awaitMessage() {
    waiter = ThreadContext.of(Thread.currentThread()).page();
    boolean hasArrived = takeFromCopy() || takeAfterGap();
    if (sent != null && (hasArrived || acknowledged == number)) {
      sent.discard();
      sent = null;
    }
    if (!hasArrived) {
      Asleep.awaitWakeup(waiter);
    }
    return hasArrived;
  }

  private boolean takeFromCopy() {
    byte[] received = copy;
    long start = Jdk.ARRAY_BASE + Inbox.PAYLOAD;
    if (received == null || U.getLongUnaligned(received, start + NUMBER) != number + 1) {
      return false;
    }
    long length = U.getLongUnaligned(received, start + LENGTH);
    if (length > Inbox.PAYLOAD_BYTES_MAX) {
      return takeFromArea();
    }
    take(received, start, length);
    return true;
  }

  private boolean takeAfterGap() {
    if (!mayHaveMissedCopy) {
      return false;
    }
    mayHaveMissedCopy = false;
    return takeFromArea();
  }

  private boolean takeFromArea() {
    if (U.getLongVolatile(null, peerArea + NUMBER) != number + 1) {
      return false;
    }
    take(null, peerArea, U.getLong(peerArea + LENGTH));
    return true;
  }

  /** The other end has read this end's message, so that can be overwritten. */
  private void take(byte[] base, long start, long length) {
    number++;
    U.copyMemory(base, start + MESSAGE, null, ownArea + MESSAGE, length - MESSAGE);
    Coherence.catchUpTo(
        U.getLongUnaligned(base, start + KEPT_PROMISE),
        U.getLongUnaligned(base, start + LOG_POSITION));
  }
}
