package scifs.jvm.job;

import java.io.FileDescriptor;
import java.io.FileOutputStream;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import scifs.jvm.patch.Bridge;
import scifs.jvm.runtime.heap.Heap;

/**
 * Carries the output of the other JVMs to rank 0. A write returns once it is in the buffer, and
 * rank 0 empties that before its own writes, so the order of output follows the order of events.
 */
final class Console {
  private static final int BUFFER_BYTES = 32 << 10;

  // The constants of stat(2).
  private static final int FILE_TYPE = 0170000;
  private static final int PIPE = 0010000;

  private final byte[] buffer = new byte[BUFFER_BYTES];
  private volatile int used;

  /** The stream to which the buffered bytes belong. */
  private boolean isError;

  // The failure on each stream that nobody has been told about, or null.
  private String outputFailure;
  private String errorFailure;

  // The program has been told that the stream is broken, so further losses are no news.
  private boolean hasReportedOutput;
  private boolean hasReportedError;

  /** Throws if an earlier write to the stream has failed. This one is still attempted. */
  synchronized void append(boolean toError, byte[] bytes, int offset, int length)
      throws IOException {
    String failure = takeFailure(toError);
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
      hasReportedOutput |= !toError;
      hasReportedError |= toError;
      throw new IOException(failure);
    }
  }

  private String takeFailure(boolean ofError) {
    String failure = ofError ? errorFailure : outputFailure;
    if (failure != null) {
      setFailure(ofError, null);
    }
    return failure;
  }

  private void setFailure(boolean ofError, String failure) {
    if (ofError) {
      errorFailure = failure;
    } else {
      outputFailure = failure;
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
      try {
        writeBytes(isError ? Sinks.ERROR : Sinks.OUTPUT, bytes, 0, bytes.length, false);
      } catch (IOException e) {
        setFailure(isError, e.getMessage());
      }
      used = 0;
      notifyAll();
    }
  }

  /** Writes the rest, and fails the job if it has lost output without anyone being told. */
  synchronized void finish() {
    drain();
    if (!hasReportedOutput) {
      failIfLost(outputFailure, "/dev/stdout");
    }
    if (!hasReportedError) {
      failIfLost(errorFailure, "/dev/stderr");
    }
  }

  private static void failIfLost(String failure, String path) {
    // The reader of a pipe, such as head, has chosen not to get the rest.
    if (failure != null && !isPipe(path)) {
      throw Heap.fail("output to " + path + " was lost (" + failure + ")");
    }
  }

  private static boolean isPipe(String path) {
    try {
      int mode = (int) Files.getAttribute(Path.of(path), "unix:mode");
      return (mode & FILE_TYPE) == PIPE;
    } catch (IOException e) {
      return false;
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
