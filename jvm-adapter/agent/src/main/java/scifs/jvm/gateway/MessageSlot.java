package scifs.jvm.gateway;

import jdk.internal.misc.Unsafe;
import scifs.jvm.runtime.mirror.Coherence;
import scifs.jvm.runtime.monitor.Parker;
import scifs.jvm.runtime.monitor.ThreadContext;

/**
 * One end of shared memory through which two threads in different JVMs take turns to send messages.
 * A short message costs one wakeup and one move of a page.
 */
final class MessageSlot {
  static final int CLIENT = 0;
  static final int SERVER = 1;

  /** Leaves room for 255 arguments and thousands of monitors before the bytes. */
  static final int BYTES = Message.INLINE_BYTES_MAX + (64 << 10);

  private static final Unsafe U = Unsafe.getUnsafe();

  // Offsets in the memory.
  private static final int TURN = 0;
  private static final int PARKER_PAGES = 8;
  private static final int LOG_POSITION = 24;
  private static final int MESSAGE = 32;

  final Memory memory;
  private final int side;

  /** The latest message from this end, until the other has answered it. */
  private Message sent;

  MessageSlot(Memory memory, int side) {
    this.memory = memory;
    this.side = side;
  }

  /** Starts to read the other end's message, or to write over it. */
  Message open() {
    return new Message(memory, MESSAGE);
  }

  /** Returns false if no thread has used the other end yet, so that none was woken. */
  boolean send(Message message) {
    sent = message;
    Coherence.publish();
    U.putLong(memory.address + LOG_POSITION, Coherence.position());
    U.putLong(parkerSlot(side), ownPage());
    long peerPage = U.getLong(parkerSlot(1 - side));
    U.putIntVolatile(null, memory.address + TURN, 1 - side);
    if (peerPage != 0) {
      Parker.wake(peerPage);
    }
    return peerPage != 0;
  }

  /**
   * Sleeps once, and returns whether a message has arrived. Looking before that would take the page
   * away from the other end.
   */
  boolean awaitMessage() {
    Parker.sleep(ownPage());
    // An atomic addition fetches the page for writing, which saves a fault for the next message.
    if (U.getAndAddInt(null, memory.address + TURN, 0) != side) {
      return false;
    }
    Coherence.catchUpTo(U.getLong(memory.address + LOG_POSITION));
    sent.discard();
    return true;
  }

  private long parkerSlot(int end) {
    return memory.address + PARKER_PAGES + (long) end * Long.BYTES;
  }

  private static long ownPage() {
    return ThreadContext.of(Thread.currentThread()).page();
  }
}
