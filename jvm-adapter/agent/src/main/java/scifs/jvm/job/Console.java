package scifs.jvm.job;

import java.io.FileDescriptor;
import java.io.FileOutputStream;
import java.io.IOException;
import scifs.jvm.patch.Bridge;

/**
 * Carries the output of the other JVMs to rank 0. A write returns once it is in the buffer, and
 * rank 0 empties that before its own writes, so the order of output follows the order of events.
 */
final class Console {
  private static final int BUFFER_BYTES = 32 << 10;

  private final byte[] buffer = new byte[BUFFER_BYTES];
  private volatile int used;

  /** The stream to which the buffered bytes belong. */
  private boolean isError;

  // Why the latest write to each stream failed, or null if it succeeded.
  private String outputFailure;
  private String errorFailure;

  /** Throws if the previous write to the stream has failed. This one is still attempted. */
  synchronized void append(boolean toError, byte[] bytes, int offset, int length)
      throws IOException {
    String failure = toError ? errorFailure : outputFailure;
    boolean isInterrupted = false;
    while (length > 0) {
      // A write that fits the buffer is never interleaved with another.
      while (used > 0 && (isError != toError || length > BUFFER_BYTES - used)) {
        isInterrupted |= Job.waitUninterruptibly(this);
      }
      int count = Math.min(length, BUFFER_BYTES - used);
      System.arraycopy(bytes, offset, buffer, used, count);
      isError = toError;
      used += count;
      offset += count;
      length -= count;
      notifyAll();
    }
    Job.restoreInterrupt(isInterrupted);
    if (failure != null) {
      throw new IOException(failure);
    }
  }

  /** Writes the buffered output. Only rank 0 calls this. */
  void drain() {
    if (used == 0) {
      return;
    }
    synchronized (this) {
      byte[] bytes = new byte[used];
      System.arraycopy(buffer, 0, bytes, 0, bytes.length);
      String failure = null;
      try {
        writeBytes(isError ? Sinks.ERROR : Sinks.OUTPUT, bytes, 0, bytes.length, false);
      } catch (IOException e) {
        failure = e.getMessage();
      }
      if (isError) {
        errorFailure = failure;
      } else {
        outputFailure = failure;
      }
      used = 0;
      notifyAll();
    }
  }

  synchronized void pump() {
    while (true) {
      drain();
      Job.waitUninterruptibly(this);
    }
  }

  private static final class Sinks {
    static final FileOutputStream OUTPUT = new FileOutputStream(FileDescriptor.out);
    static final FileOutputStream ERROR = new FileOutputStream(FileDescriptor.err);
  }

  @Bridge("java/io/FileOutputStream.writeBytes")
  private static native void writeBytes(
      FileOutputStream stream, byte[] bytes, int offset, int length, boolean append)
      throws IOException;
}
