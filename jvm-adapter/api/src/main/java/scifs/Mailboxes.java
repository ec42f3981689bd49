package scifs;

import java.util.ArrayDeque;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.TimeUnit;

/**
 * The queues of subscriptions under plain {@code java}. The adapter replaces all methods with those
 * of the daemon, whose limits these imitate.
 *
 * <p>An entry of a queue is empty if it is a gap. Otherwise a payload follows its first byte.
 */
final class Mailboxes {
  private static final int MAILBOXES_MAX = 512;
  private static final int QUEUE_BYTES_MAX = 128 << 10;
  private static final int ENTRY_BYTES = 63;

  /** The first that matches gets the next message for one subscriber. */
  private static final Map<Long, Mailbox> OPEN = new LinkedHashMap<>();

  private static long opened;

  private static final class Mailbox {
    final Object target;
    final ArrayDeque<byte[]> entries = new ArrayDeque<>();
    int bytes;

    Mailbox(Object target) {
      this.target = target;
    }

    void add(byte[] entry) {
      if (bytes + ENTRY_BYTES + entry.length <= QUEUE_BYTES_MAX) {
        bytes += ENTRY_BYTES + entry.length;
        entries.add(entry);
      } else if (entries.getLast().length > 0) {
        entries.add(new byte[0]);
      }
    }

    byte[] poll() {
      byte[] entry = entries.poll();
      if (entry != null && entry.length > 0) {
        bytes -= ENTRY_BYTES + entry.length;
      }
      return entry;
    }
  }

  private Mailboxes() {}

  static long open(Object target) {
    synchronized (OPEN) {
      if (OPEN.size() == MAILBOXES_MAX) {
        throw new IllegalStateException(
            "too many subscriptions: the limit is " + MAILBOXES_MAX + "; close some");
      }
      opened++;
      OPEN.put(opened, new Mailbox(target));
      return opened;
    }
  }

  static void close(long mailbox) {
    synchronized (OPEN) {
      OPEN.remove(mailbox);
    }
  }

  /** Returns the next entry, or null if there is none after at most this time. */
  static byte[] receive(long mailbox, long nanos) {
    synchronized (OPEN) {
      Mailbox found = OPEN.get(mailbox);
      if (found == null) {
        throw new IllegalStateException("the subscription is closed");
      }
      if (found.entries.isEmpty()) {
        try {
          TimeUnit.NANOSECONDS.timedWait(OPEN, nanos);
        } catch (InterruptedException e) {
          Thread.currentThread().interrupt();
        }
      }
      return found.poll();
    }
  }

  static int send(Object target, byte[] payload, boolean isForOne) {
    byte[] entry = new byte[1 + payload.length];
    System.arraycopy(payload, 0, entry, 1, payload.length);
    int reached = 0;
    synchronized (OPEN) {
      OPEN.notifyAll();
      for (Long number : List.copyOf(OPEN.keySet())) {
        Mailbox mailbox = OPEN.get(number);
        if (mailbox.target != target) {
          continue;
        }
        mailbox.add(entry);
        reached++;
        if (isForOne) {
          OPEN.remove(number);
          OPEN.put(number, mailbox);
          break;
        }
      }
    }
    return reached;
  }

  /**
   * Announces a message, so that its subscribers get a gap if this JVM dies before {@link #settle}.
   * Under plain {@code java} they die with it.
   */
  static long promise(Object target, byte[] payload, boolean isForOne) {
    return 0;
  }

  /** Sends or withdraws a promised message. The other arguments are those of the promise. */
  static void settle(
      long promise, boolean isSent, Object target, byte[] payload, boolean isForOne) {
    if (isSent) {
      send(target, payload, isForOne);
    }
  }
}
