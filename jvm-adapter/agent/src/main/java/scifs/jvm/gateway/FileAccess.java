package scifs.jvm.gateway;

import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.channels.Channels;
import java.nio.channels.FileChannel;
import scifs.jvm.job.Job;

/**
 * How one JVM uses an open file of rank 0. After a few reads or writes in a row, it switches from
 * forwarding each call to read-ahead or write-behind.
 */
final class FileAccess {
  /** Small files and random access need neither, and a first write shows most errors at once. */
  private static final int PLAIN_CALLS = 2;

  /** A program that flushes more often than this is a logger, which must not wait each time. */
  private static final long FLUSH_INTERVAL_NANOS = 20_000_000;

  /** The result of a call that must be forwarded after all. */
  private static final Object FORWARD = new Object();

  // Threads may race on these, which affects only the choice between equivalent paths.
  private int transfersInRow;
  private int forwardedPositions;
  private OpenFile file;
  private long lastFlush = System.nanoTime() - FLUSH_INTERVAL_NANOS;

  /** A stream has the same channel for all its life. */
  private volatile Object knownChannel;

  static FileAccess of(Link link) {
    FileAccess access = link.access;
    if (access == null) {
      access = new FileAccess();
      link.access = access;
    }
    return access;
  }

  Object call(Callee callee, Object[] arguments) {
    boolean isOfByte = callee.key.equals("read()I") || callee.key.equals("write(I)V");
    if (callee.key.equals("available()I")) {
      // A reader asks between any two reads, so this must not end a series of them.
      int available = knownToBeAvailable();
      if (available > 0) {
        return available;
      }
    } else if (callee.key.equals("position()J") || callee.key.equals("getFilePointer()J")) {
      // The same holds for one that shows its progress, as FastQC does after each record.
      long position = knownPosition(arguments[0]);
      if (position >= 0) {
        return position;
      }
    } else if (callee.key.equals("getChannel()Ljava/nio/channels/FileChannel;")) {
      if (knownChannel == null) {
        knownChannel = Lines.call(Job.first(), callee, arguments);
      }
      return knownChannel;
    } else if (callee.transfer == null && !isOfByte) {
      transfersInRow = 0;
    } else if (transfersInRow < PLAIN_CALLS) {
      transfersInRow++;
    } else if (!isClosedByInterrupt(arguments[0])) {
      open(arguments[0]);
      Object result = isOfByte ? transferByte(arguments) : transfer(callee, arguments);
      if (result != FORWARD) {
        return result;
      }
    }
    return Lines.call(Job.first(), callee, arguments);
  }

  private void open(Object receiver) {
    if (file == null) {
      file = (OpenFile) Lines.callStatic(Job.first(), Descriptors.class, "share", receiver);
    }
  }

  /** Returns -1 if rank 0 must be asked. The reads may go through the stream of this channel. */
  private long knownPosition(Object receiver) {
    if (forwardedPositions < PLAIN_CALLS) {
      forwardedPositions++;
      return -1;
    }
    open(receiver);
    if (file.mayDefer()) {
      // Rank 0 would have to fetch each deferred write at once.
      transfersInRow = 0;
    }
    return isClosedByInterrupt(receiver) ? -1 : file.filePosition();
  }

  /** Answers {@code available} for a stream that reads from this channel. */
  int available(FileChannel channel) {
    int available = isClosedByInterrupt(channel) ? 0 : knownToBeAvailable();
    if (available > 0) {
      return available;
    }
    return (int) Lines.callStatic(Job.first(), FileAccess.class, "availableIn", channel);
  }

  /** Runs on rank 0. */
  static int availableIn(FileChannel channel) throws IOException {
    return Channels.newInputStream(channel).available();
  }

  /** Returns zero at the end of the file too, where another process may be about to append. */
  private int knownToBeAvailable() {
    return file == null ? 0 : file.available();
  }

  private static boolean isClosedByInterrupt(Object receiver) {
    return receiver instanceof FileChannel && Thread.currentThread().isInterrupted();
  }

  private Object transferByte(Object[] arguments) {
    ByteBuffer[] buffers = {ByteBuffer.allocate(1)};
    if (arguments.length == 1) {
      return file.read(buffers) == 1 ? (Object) (buffers[0].get(0) & 0xff) : FORWARD;
    }
    buffers[0].put(0, (byte) (int) arguments[1]);
    return Outbox.get().append(file, buffers) ? null : FORWARD;
  }

  private Object transfer(Callee callee, Object[] arguments) {
    ByteBuffer[] buffers = callee.transfer.buffersOf(arguments);
    // A method without a count, such as readFully, has to report the end of the file itself.
    if (buffers == null || callee.transfer.isRead && callee.descriptor.endsWith("V")) {
      return FORWARD;
    }
    boolean isPositional = callee.descriptor.startsWith("(Ljava/nio/ByteBuffer;J");
    int count;
    if (callee.transfer.isRead) {
      count = isPositional ? file.readAt(buffers, (long) arguments[2]) : file.read(buffers);
    } else {
      count = (int) Transfer.remaining(buffers);
      if (isPositional || !Outbox.get().append(file, buffers)) {
        return FORWARD;
      }
      Transfer.advance(buffers, count);
    }
    if (count == 0) {
      return FORWARD;
    }
    return callee.descriptor.endsWith("J") ? (Object) (long) count : (Object) count;
  }

  /** Reports the error of a deferred write, and waits for the others unless it did so just now. */
  void flush(Object target) {
    long now = System.nanoTime();
    boolean isFrequent = now - lastFlush < FLUSH_INTERVAL_NANOS;
    lastFlush = now;
    if (!isFrequent || (file != null && file.hasFailed())) {
      Lines.callStatic(Job.first(), Descriptors.class, "reportDeferredError", target);
      lastFlush = System.nanoTime();
    }
  }
}
