package scifs.jvm.job;

import java.io.FileDescriptor;
import java.io.FileInputStream;
import java.io.FileOutputStream;
import java.io.IOException;
import java.io.InputStream;
import java.nio.channels.FileChannel;
import java.util.Arrays;
import java.util.Objects;
import scifs.jvm.patch.Intercept;
import scifs.jvm.runtime.symbol.Symbols;

/** Connects the standard streams of all JVMs to those of rank 0. */
public final class Streams {
  private static final int READ_BYTES_MAX = 64 << 10;

  /** The original standard input. */
  private static InputStream input;

  private Streams() {}

  static void initialize(int rank) {
    if (rank > 0) {
      System.setIn(new RemoteInput());
    }
    input = System.in;
    Symbols.define("stdin", System.in, false);
    Symbols.define("stdout", System.out, true);
    Symbols.define("stderr", System.err, true);
  }

  /** On rank 0, this also writes the output that must come first. */
  public static boolean isForwarded(FileOutputStream stream) throws IOException {
    if (Job.size() <= 1
        || stream.getFD() != FileDescriptor.out && stream.getFD() != FileDescriptor.err) {
      return false;
    }
    writeBuffered();
    return Job.rank() > 0;
  }

  /** On rank 0, writes what the other JVMs have sent to the standard streams. */
  public static void writeBuffered() {
    if (Job.isActive() && Job.rank() == 0) {
      Job.current().console.drain();
    }
  }

  @Intercept(value = "java/io/FileOutputStream.write([BII)", when = "isForwarded")
  public static void writeRange(FileOutputStream stream, byte[] bytes, int offset, int length)
      throws IOException {
    Objects.checkFromIndexSize(offset, length, bytes.length);
    Job.current().console.append(stream.getFD() == FileDescriptor.err, bytes, offset, length);
  }

  @Intercept(value = "java/io/FileOutputStream.write([B)", when = "isForwarded")
  public static void writeArray(FileOutputStream stream, byte[] bytes) throws IOException {
    writeRange(stream, bytes, 0, bytes.length);
  }

  @Intercept(value = "java/io/FileOutputStream.write(I)", when = "isForwarded")
  public static void writeByte(FileOutputStream stream, int value) throws IOException {
    writeArray(stream, new byte[] {(byte) value});
  }

  public static boolean isRemoteOutput(FileOutputStream stream) throws IOException {
    return Job.rank() > 0 && isForwarded(stream);
  }

  @Intercept(value = "java/io/FileOutputStream.getChannel", when = "isRemoteOutput")
  public static FileChannel outputChannel(FileOutputStream stream) throws IOException {
    boolean isError = stream.getFD() == FileDescriptor.err;
    return Job.first()
        .call(() ->
            new FileOutputStream(isError ? FileDescriptor.err : FileDescriptor.out).getChannel());
  }

  @Intercept(value = "java/io/FileInputStream.getChannel", when = "isRemote")
  public static FileChannel inputChannel() {
    return Job.first().call(() -> new FileInputStream(FileDescriptor.in).getChannel());
  }

  public static boolean isRemote(FileInputStream stream) throws IOException {
    return Job.rank() > 0 && stream.getFD() == FileDescriptor.in;
  }

  @Intercept(value = "java/io/FileInputStream.read()", when = "isRemote")
  public static int readByte() throws IOException {
    return input.read();
  }

  @Intercept(value = "java/io/FileInputStream.read([B)", when = "isRemote")
  public static int readArray(FileInputStream stream, byte[] bytes) throws IOException {
    return input.read(bytes);
  }

  @Intercept(value = "java/io/FileInputStream.read([BII)", when = "isRemote")
  public static int readRange(FileInputStream stream, byte[] bytes, int offset, int length)
      throws IOException {
    return input.read(bytes, offset, length);
  }

  @Intercept(value = "java/io/FileInputStream.available(", when = "isRemote")
  public static int available() throws IOException {
    return input.available();
  }

  /** Has no buffer, which would take input away from threads in other JVMs. */
  private static final class RemoteInput extends InputStream {
    @Override
    public int read() {
      return Job.first().call(() -> input.read());
    }

    @Override
    public int read(byte[] bytes, int offset, int length) {
      int wanted = Math.min(length, READ_BYTES_MAX);
      Objects.checkFromIndexSize(offset, length, bytes.length);
      byte[] data =
          Job.first()
              .call(() -> {
                byte[] buffer = new byte[wanted];
                int count = input.read(buffer);
                return count < 0 ? null : Arrays.copyOf(buffer, count);
              });
      if (data == null) {
        return -1;
      }
      System.arraycopy(data, 0, bytes, offset, data.length);
      return data.length;
    }

    @Override
    public int available() {
      return Job.first().call(() -> input.available());
    }
  }
}
