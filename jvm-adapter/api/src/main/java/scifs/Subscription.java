package scifs;

import java.util.Arrays;
import java.util.concurrent.TimeUnit;

/**
 * Receives the messages that are sent to an object; see {@link Cluster#subscribe}. Any thread can
 * use it, but those of the JVM that created it are fastest. It lasts until it is closed or that JVM
 * ends.
 */
public final class Subscription implements AutoCloseable {
  /** How soon a waiting thread notices an interrupt or a close. A message wakes it at once. */
  private static final long SLICE_NANOS = 100_000_000;

  /** Keeps the collector from giving the object's address to another one. */
  private final Object target;

  private final int node = Cluster.node();
  private final long mailbox;

  Subscription(Object target) {
    this.target = target;
    mailbox = Mailboxes.open(target);
  }

  /** Returns the object whose messages this receives. */
  public Object target() {
    return target;
  }

  /**
   * Waits for the next message or gap.
   *
   * @throws IllegalStateException if the subscription is closed
   */
  public Message take() throws InterruptedException {
    return poll(Long.MAX_VALUE, TimeUnit.NANOSECONDS);
  }

  /** Works like {@link #take}, but returns null once the timeout has expired. */
  public Message poll(long timeout, TimeUnit unit) throws InterruptedException {
    long start = System.nanoTime();
    long nanos = Math.max(0, unit.toNanos(timeout));
    while (true) {
      if (Thread.interrupted()) {
        throw new InterruptedException();
      }
      long left = Math.max(0, nanos - (System.nanoTime() - start));
      byte[] entry = receive(Math.min(left, SLICE_NANOS));
      if (entry != null) {
        return new Message(entry.length == 0 ? null : Arrays.copyOfRange(entry, 1, entry.length));
      }
      if (left == 0) {
        return null;
      }
    }
  }

  private byte[] receive(long nanos) {
    return (byte[]) Cluster.call(node, () -> Mailboxes.receive(mailbox, nanos));
  }

  /** Ends the subscription, and discards its messages. */
  @Override
  public void close() {
    Cluster.call(
        node,
        () -> {
          Mailboxes.close(mailbox);
          return null;
        });
  }
}
