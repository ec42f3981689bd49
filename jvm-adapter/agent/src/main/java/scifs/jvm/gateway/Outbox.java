package scifs.jvm.gateway;

import java.nio.ByteBuffer;
import scifs.jvm.job.Job;
import scifs.jvm.runtime.heap.Heap;

/**
 * The job's deferred writes to regular files, in the order in which they happened. A write returns
 * once it is here, as it otherwise would once it is in the kernel's cache.
 */
final class Outbox {
  private static final int BYTES = 2 << 20;
  private static final int RECORDS = 1024;

  /** A writer fetches pages in steps of this size. */
  private static final int FETCH_BYTES = 128 << 10;

  /** Rank 0 lets output accumulate for this long, because draining takes the writers' pages. */
  private static final long DELAY_MILLIS = 50;

  private static volatile Outbox instance;

  private final Memory memory = new Memory(BYTES);

  /** The file of each record. Consecutive writes to one file form one record. */
  private final OpenFile[] files = new OpenFile[RECORDS];

  private final Memory ends = new Memory((long) RECORDS * Integer.BYTES);
  private int records;
  private int fetched;
  private volatile int used;

  static Outbox get() {
    if (instance == null) {
      instance = (Outbox) Job.shared("outbox", new Outbox());
    }
    return instance;
  }

  /** Copies the remaining bytes, or returns false if the write must be forwarded. */
  boolean append(OpenFile file, ByteBuffer[] buffers) {
    long bytes = Transfer.remaining(buffers);
    if (!file.mayDefer() || bytes == 0 || bytes > BYTES / 2) {
      return false;
    }
    synchronized (this) {
      if (used + bytes > BYTES || records == RECORDS) {
        Lines.callStatic(Job.first(), Outbox.class, "makeRoom");
      }
      if (!file.mayDefer()) {
        return false;
      }
      int start = used;
      int end = start + (int) bytes;
      if (end > fetched) {
        // A trickle of output needs no more than its own pages.
        fetched = Math.min(BYTES, end + Math.min(start, FETCH_BYTES));
        memory.prepareToWrite(start, fetched - start);
      }
      Transfer.gather(buffers, memory.view(start, (int) bytes));
      if (records == 0 || files[records - 1] != file) {
        files[records] = file;
        records++;
      }
      Heap.U.putInt(endOf(records - 1), end);
      used = end;
      if (start == 0) {
        notify();
      }
    }
    return true;
  }

  private long endOf(int record) {
    return ends.address + (long) record * Integer.BYTES;
  }

  /** Runs on rank 0, with the caller's monitor. */
  static void makeRoom() {
    get().drain();
  }

  void drainIfUsed() {
    if (used != 0) {
      drain();
    }
  }

  /** Performs the writes. Only rank 0 calls this. */
  synchronized void drain() {
    byte[] bytes = new byte[used];
    memory.prepareToRead(0, bytes.length);
    memory.view(0, bytes.length).get(bytes);
    int start = 0;
    for (int i = 0; i < records; i++) {
      int end = Heap.U.getInt(endOf(i));
      files[i].descriptor.get().write(bytes, start, end - start);
      files[i] = null;
      start = end;
    }
    records = 0;
    fetched = 0;
    used = 0;
  }

  /** Lets other processes see the output soon, even if rank 0 has no reason to drain it. */
  void pump() {
    while (true) {
      synchronized (this) {
        while (used == 0) {
          Job.waitUninterruptibly(this);
        }
      }
      try {
        Thread.sleep(DELAY_MILLIS);
      } catch (InterruptedException e) {
        // Draining early does no harm.
      }
      drainIfUsed();
    }
  }
}
