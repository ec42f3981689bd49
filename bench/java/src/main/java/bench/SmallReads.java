package bench;

import java.io.IOException;
import java.io.RandomAccessFile;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.SplittableRandom;

/** Libra's experiment: a remote worker reads a file of rank 0 with buffers of 1 to 64 KiB. */
public final class SmallReads {
  private static final int WARM_UP_MILLIS = 1500;
  private static final int MILLIS = 500;
  private static final int FILE_BYTES = 16 << 20;

  /** A pass without read-ahead makes a round trip for each read, so it covers only this much. */
  private static final int BACKWARD_BYTES = 1 << 20;

  private SmallReads() {}

  private interface Pass {
    /** Returns a hash of the length and the first byte of each read. */
    long read(RandomAccessFile file, byte[] buffer) throws IOException;
  }

  private record Case(String name, int bufferBytes, int passBytes, Pass pass) {
    static Case forward(int kib) {
      return new Case("read of " + kib + " KiB", kib << 10, FILE_BYTES, SmallReads::forward);
    }
  }

  public static void main(String[] args) throws Exception {
    String path = args[0];
    List<Case> cases =
        List.of(
            Case.forward(1),
            Case.forward(4),
            Case.forward(16),
            Case.forward(64),
            new Case("read of 1 KiB backwards", 1 << 10, BACKWARD_BYTES, SmallReads::backward));
    try (RemoteWorkers reader = new RemoteWorkers(1)) {
      // The first case would otherwise pay for compiling what all of them use.
      reader.run(() -> timeOfPass(path, cases.get(0), WARM_UP_MILLIS));
      for (Case next : cases) {
        long checksum = reader.run(() -> checksum(path, next));
        double nanos = reader.run(() -> timeOfPass(path, next, MILLIS));
        int reads = next.passBytes() / next.bufferBytes();
        new Result(next.name(), nanos / reads, checksum, reader.processes()).print();
      }
    }
  }

  static void create(Path file) throws IOException {
    byte[] contents = new byte[FILE_BYTES];
    new SplittableRandom(1).nextBytes(contents);
    Files.write(file, contents);
  }

  private static long checksum(String path, Case next) throws IOException {
    try (RandomAccessFile file = new RandomAccessFile(path, "r")) {
      return next.pass().read(file, new byte[next.bufferBytes()]);
    }
  }

  private static long timeOfPass(String path, Case next, int millis) throws Exception {
    byte[] buffer = new byte[next.bufferBytes()];
    try (RandomAccessFile file = new RandomAccessFile(path, "r")) {
      return (long) Timing.steadyState(millis, () -> next.pass().read(file, buffer));
    }
  }

  private static long forward(RandomAccessFile file, byte[] buffer) throws IOException {
    long hash = 0;
    file.seek(0);
    for (int offset = 0; offset < FILE_BYTES; offset += buffer.length) {
      hash = hash * 31 + file.read(buffer) + buffer[0];
    }
    return hash;
  }

  private static long backward(RandomAccessFile file, byte[] buffer) throws IOException {
    long hash = 0;
    for (int offset = BACKWARD_BYTES - buffer.length; offset >= 0; offset -= buffer.length) {
      file.seek(offset);
      hash = hash * 31 + file.read(buffer) + buffer[0];
    }
    return hash;
  }
}
