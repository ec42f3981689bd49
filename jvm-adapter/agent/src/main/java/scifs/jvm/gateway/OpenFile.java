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

  private static final long UNKNOWN = -1;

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
  private long bytesAfterWindow;
  private int nextWindowBytes = WINDOW_BYTES_MIN;

  /**
   * While this is known, the descriptor is at the limit. It stays there until {@link #giveBack}.
   */
  private long offsetOfWindow = UNKNOWN;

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
    return offsetOfWindow == UNKNOWN ? UNKNOWN : offsetOfWindow + position;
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
          moveWindow();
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

  private void moveWindow() {
    // Bytes that another thread has appended may be a signal, so only an ordered call reads them.
    boolean isWithinFile = offsetOfWindow != UNKNOWN && bytesAfterWindow >= nextWindowBytes;
    if (!isWithinFile || window.bytes < nextWindowBytes || !mayReadAhead) {
      Lines.callStatic(Job.first(), OpenFile.class, "fill", this);
      return;
    }
    Object count =
        Lines.callStatic(
            Job.first(), OpenFile.class, "readOn", descriptor, window, nextWindowBytes);
    setWindow(offsetOfWindow + limit, (int) count, bytesAfterWindow);
  }

  /** Runs on rank 0. It uses no field that can change, so neither JVM has to publish anything. */
  static int readOn(Local<Descriptor> descriptor, Memory window, int bytes) {
    try {
      return descriptor.get().readAhead(window, bytes);
    } catch (IOException e) {
      // The caller forwards its read, which then reports the error.
      return 0;
    }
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
      long start = source.skipTo(cached.bytes);
      window = cached;
      offsetOfWindow = start <= cached.bytes ? 0 : UNKNOWN;
      position = Math.min(start, cached.bytes);
      limit = cached.bytes;
      fetched = position;
      return;
    }
    long offset = source.position();
    long remaining = source.remaining();
    if (window == null || window.bytes < nextWindowBytes) {
      window = new Memory(nextWindowBytes);
    }
    setWindow(offset, source.readAhead(window, nextWindowBytes), remaining);
  }

  /** Records a read of this many bytes, before which the rest of the file had the given size. */
  private void setWindow(long offset, int count, long remaining) {
    offsetOfWindow = offset;
    position = 0;
    fetched = 0;
    limit = count;
    bytesAfterWindow = count == 0 ? 0 : Math.max(0, remaining - count);
    nextWindowBytes = Math.min(WINDOW_BYTES_MAX, nextWindowBytes * 4);
  }

  /** Empties the window, and returns by how much the descriptor must be moved back. */
  long giveBack() {
    long unread = limit - position;
    position = limit;
    offsetOfWindow = UNKNOWN;
    bytesAfterWindow = 0;
    nextWindowBytes = WINDOW_BYTES_MIN;
    return unread;
  }
}
