package scifs.jvm.gateway;

import java.io.IOException;
import java.nio.ByteBuffer;
import scifs.jvm.job.Job;

/**
 * The shared state of one of rank 0's descriptors: what has been read ahead, and whether writes may
 * be deferred. All JVMs consume from the same window, so the file has one position, as it should.
 */
final class OpenFile {
  private static final int WINDOW_BYTES_MIN = 64 << 10;
  private static final int WINDOW_BYTES_MAX = 4 << 20;

  /** The pages of the window are fetched in steps of this size. */
  private static final int FETCH_BYTES = 1 << 20;

  final Local<Descriptor> descriptor;

  /** The whole contents of an immutable file, or null. */
  private final Memory cached;

  private volatile boolean mayReadAhead;
  private volatile boolean mayDefer;
  private volatile boolean hasFailed;

  // The bytes from the position to the limit have been read from the descriptor, but not by the
  // program. This object's monitor guards them.
  private Memory window;
  private long position;
  private long limit;
  private long fetched;
  private long offsetOfWindow;
  private long bytesAfterWindow;
  private int nextWindowBytes = WINDOW_BYTES_MIN;

  OpenFile(Descriptor descriptor, Memory cached, boolean mayReadAhead, boolean mayDefer) {
    this.descriptor = new Local<>(descriptor);
    this.cached = cached;
    this.mayReadAhead = mayReadAhead;
    this.mayDefer = mayDefer;
  }

  boolean mayDefer() {
    return mayDefer;
  }

  boolean hasFailed() {
    return hasFailed;
  }

  /** Sends all further writes to rank 0, where the first of them finds the error. */
  void setFailed(boolean isUnreported) {
    mayDefer = false;
    hasFailed = isUnreported;
  }

  /** Sends all further calls to rank 0. */
  void stopStreaming() {
    mayReadAhead = false;
    mayDefer = false;
  }

  /** Returns the rest of the file, or zero if only rank 0 knows it. */
  synchronized int available() {
    return (int) Math.min(Integer.MAX_VALUE, limit - position + bytesAfterWindow);
  }

  /** Returns the program's position in the file, or -1 if only rank 0 knows it. */
  synchronized long filePosition() {
    return position < limit ? offsetOfWindow + position : -1;
  }

  /** Returns the number of bytes read. Zero means that the call must be forwarded. */
  int read(ByteBuffer[] buffers) {
    if (!mayReadAhead) {
      return 0;
    }
    int total = 0;
    synchronized (this) {
      while (Transfer.remaining(buffers) > 0) {
        if (position == limit) {
          Lines.callStatic(Job.first(), OpenFile.class, "fill", this);
        }
        int count = (int) Math.min(Transfer.remaining(buffers), limit - position);
        if (count == 0) {
          break;
        }
        if (position + count > fetched) {
          fetched = Math.min(limit, position + Math.max(count, FETCH_BYTES));
          window.prepareToRead(position, fetched - position);
        }
        Transfer.scatter(window.view(position, count), buffers);
        position += count;
        total += count;
      }
    }
    return total;
  }

  /** Reads from a cached file. Zero means that the call must be forwarded. */
  int readAt(ByteBuffer[] buffers, long offset) {
    if (cached == null || !mayReadAhead || offset < 0 || offset >= cached.bytes) {
      return 0;
    }
    int count = (int) Math.min(Transfer.remaining(buffers), cached.bytes - offset);
    Transfer.scatter(cached.view(offset, count), buffers);
    return count;
  }

  /** Runs on rank 0, with the caller's monitor. The window stays empty at the end of the file. */
  static void fill(OpenFile file) {
    if (!file.mayReadAhead || !file.descriptor.get().startReadAhead()) {
      return;
    }
    try {
      file.fillFrom(file.descriptor.get());
    } catch (IOException e) {
      // The caller forwards its read, which then reports the error.
      file.mayReadAhead = false;
    }
  }

  private void fillFrom(Descriptor source) throws IOException {
    if (cached != null) {
      window = cached;
      position = Math.min(source.skipTo(cached.bytes), cached.bytes);
      limit = cached.bytes;
    } else {
      if (window == null || window.bytes < nextWindowBytes) {
        window = new Memory(nextWindowBytes);
      }
      offsetOfWindow = source.position();
      long remaining = source.remaining();
      int count = source.readAhead(window, nextWindowBytes);
      position = 0;
      limit = count;
      bytesAfterWindow = Math.max(0, remaining - count);
      nextWindowBytes = Math.min(WINDOW_BYTES_MAX, nextWindowBytes * 4);
    }
    fetched = position;
  }

  /** Empties the window, and returns by how much the descriptor must be moved back. */
  long giveBack() {
    long unread = limit - position;
    position = limit;
    bytesAfterWindow = 0;
    nextWindowBytes = WINDOW_BYTES_MIN;
    return unread;
  }
}
