package bench;

import java.io.FileInputStream;
import java.io.IOException;
import java.io.InputStream;
import java.io.OutputStream;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.SplittableRandom;

/** A remote worker reads a file of 1 GiB, which is in the page cache of rank 0. */
public final class FileStream {
  private static final long FILE_BYTES = 1L << 30;
  private static final int BUFFER_BYTES = 64 << 10;
  private static final int PAGE_BYTES = 4096;

  public static void main(String[] args) throws Exception {
    String file = args[0];
    try (RemoteWorkers reader = new RemoteWorkers(1)) {
      long checksum = reader.run(() -> read(file));
      double nanos = Timing.steadyState(1000, () -> reader.run(() -> read(file)));
      new Result("stream", nanos, checksum, reader.processes()).print();
    }
  }

  static void create(Path file) throws IOException {
    SplittableRandom random = new SplittableRandom(1);
    byte[] buffer = new byte[BUFFER_BYTES];
    try (OutputStream out = Files.newOutputStream(file)) {
      for (long written = 0; written < FILE_BYTES; written += buffer.length) {
        random.nextBytes(buffer);
        out.write(buffer);
      }
    }
  }

  /** Returns a hash of one byte in each page. A hash of all would take longer than the reads. */
  private static long read(String file) throws IOException {
    long checksum = 0;
    byte[] buffer = new byte[BUFFER_BYTES];
    try (InputStream in = new FileInputStream(file)) {
      while (in.readNBytes(buffer, 0, buffer.length) > 0) {
        for (int i = 0; i < buffer.length; i += PAGE_BYTES) {
          checksum = checksum * 31 + buffer[i];
        }
      }
    }
    return checksum;
  }
}
