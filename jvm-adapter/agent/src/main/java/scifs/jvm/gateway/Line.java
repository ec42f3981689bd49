package scifs.jvm.gateway;

import java.nio.ByteBuffer;
import scifs.jvm.job.Node;
import scifs.jvm.job.ThreadInternals;
import scifs.jvm.runtime.mirror.Coherence;
import scifs.jvm.runtime.monitor.ThreadFields;

/**
 * One end of a connection between a calling thread and its <em>proxy</em> in another JVM. The proxy
 * runs the caller's requests with the caller's monitors and interrupts. If it calls back, the
 * waiting caller runs that request itself, so the two behave like one thread.
 */
final class Line {
  /** Leaves room for 255 arguments and thousands of monitors. */
  private static final int AREA_BYTES = 64 << 10;

  final Node peer;
  private final MessageSlot slot;

  /** Null at the caller's end. */
  private final Interrupts interrupts;

  /** Counts the outermost calls, so that a late interrupt cannot hit the next one. */
  private long calls;

  /** The number of this end's calls that have not returned. */
  private int depth;

  /** The method of the innermost request that this end is running, or null. */
  Callee running;

  /** The thread on whose behalf this end is running that request, or null. */
  Thread represented;

  /** At the caller's end, the line whose request has led to the present call, or null. */
  Line outer;

  /** Creates the caller's end. The proxy starts with the first call. */
  Line(Node peer) {
    this(peer, new Memory(2 * AREA_BYTES + Message.BULK_BYTES_MAX), null);
  }

  /** Creates the proxy's end, or the caller's if there are no interrupts. */
  Line(Node peer, Memory memory, Interrupts interrupts) {
    this.peer = peer;
    int side = interrupts == null ? MessageSlot.CLIENT : MessageSlot.SERVER;
    slot = new MessageSlot(memory, AREA_BYTES, memory.address, side, peer);
    this.interrupts = interrupts;
  }

  /** Returns false if an error, such as a stack overflow, has abandoned a call in progress. */
  boolean isIdle() {
    return depth == 0;
  }

  boolean isOfProxy() {
    return interrupts != null;
  }

  /** Runs a method at the other end, on behalf of a thread unless that is null. */
  Object call(Callee callee, Object[] arguments, Thread onBehalfOf) {
    boolean isOutermost = !isOfProxy() && depth == 0;
    ByteBuffer[] buffers = callee.transfer == null ? null : callee.transfer.buffersOf(arguments);
    boolean hasSentInterrupt = isOutermost && isInterrupted();
    Message request = slot.open();
    request.putBoolean(true);
    if (isOutermost) {
      calls++;
      request.putLong(calls);
      request.putBoolean(hasSentInterrupt);
      request.putBoolean(Thread.currentThread().isDaemon());
    }
    // An interrupt closes a channel, and with it a stream that may be the application's.
    Ordering ordering =
        hasSentInterrupt ? Ordering.BOTH_WAYS : callee.orderingOf(arguments, buffers);
    Request.write(request, callee, arguments, onBehalfOf, buffers, ordering);
    if (ordering == Ordering.BOTH_WAYS) {
      Coherence.publish();
    }
    slot.send(request);
    if (isOutermost && calls == 1) {
      Lines.startProxy(peer, slot.memory);
    }
    depth++;
    Message reply = awaitReply(isOutermost && !hasSentInterrupt);
    depth--;
    if (isOutermost) {
      Interrupts.readOutcome(reply);
    }
    return Request.readReply(reply, callee, buffers);
  }

  /** Serves the other end's requests until it replies. */
  private Message awaitReply(boolean forwardsInterrupt) {
    boolean mayForward = forwardsInterrupt;
    while (true) {
      if (mayForward && isInterrupted()) {
        mayForward = false;
        Lines.interruptProxy(peer, slot.memory, calls);
      }
      if (!slot.awaitMessage()) {
        continue;
      }
      Message message = slot.open();
      boolean isRequest = message.getBoolean();
      if (!isRequest) {
        return message;
      }
      answer(message, false);
    }
  }

  private void answer(Message message, boolean isOutermost) {
    Request request = Request.read(message);
    Lines.runFor(this, request);
    Message reply = slot.open();
    reply.putBoolean(false);
    if (isOutermost) {
      interrupts.end(reply);
    }
    request.writeReply(reply);
    if (request.isReplyOrdered()) {
      Coherence.publish();
    }
    slot.send(reply);
  }

  /** Runs the proxy, which never ends. */
  void serve() {
    // The first request was sent before this end existed, so its copy is lost.
    slot.noteGap();
    while (true) {
      serveOutermost();
    }
  }

  private void serveOutermost() {
    Message message = slot.receive();
    message.getBoolean();
    interrupts.begin(message.getLong(), message.getBoolean());
    // A thread that the method creates inherits this.
    ThreadInternals.setDaemon(Thread.currentThread(), message.getBoolean());
    answer(message, true);
  }

  private static boolean isInterrupted() {
    return ThreadFields.isInterrupted(Thread.currentThread());
  }
}
