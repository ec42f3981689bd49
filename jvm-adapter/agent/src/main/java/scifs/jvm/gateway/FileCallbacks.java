package scifs.jvm.gateway;

import java.io.IOException;
import java.io.OutputStream;
import java.nio.ByteBuffer;
import java.nio.channels.ByteChannel;
import java.nio.channels.Channel;
import java.nio.channels.ReadableByteChannel;
import java.nio.channels.WritableByteChannel;
import java.nio.file.DirectoryStream;
import java.nio.file.Path;
import scifs.jvm.patch.FilterArgument;
import scifs.jvm.runtime.object.Jdk;

/**
 * Wraps the objects that an operation on a file calls. If that operation has been forwarded, their
 * methods run on the thread that has called it, so that they see no proxy.
 */
public final class FileCallbacks {
  private FileCallbacks() {}

  /** Runs one of this class's static methods on the thread for which the current one works. */
  private static Object callBack(String method, Object... arguments) {
    return Lines.callStatic(Lines.callerOfJdk(), FileCallbacks.class, method, arguments);
  }

  /** A bound object has methods that find their JVM themselves. */
  private static boolean belongsToCaller(Object object) {
    return Gateway.isActive()
        && object != null
        && Lines.callerOfJdk() != null
        && Links.of(object) == null;
  }

  /** Any thread may iterate over the stream later, so each call of the filter decides anew. */
  @FilterArgument("sun/nio/fs/UnixDirectoryStream.<init>")
  public static DirectoryStream.Filter<Path> wrapFilter(DirectoryStream.Filter<Path> filter) {
    if (!Gateway.isActive() || filter == null || Jdk.contains(filter.getClass().getModule())) {
      return filter;
    }
    return path ->
        Lines.callerOfJdk() == null
            ? filter.accept(path)
            : (Boolean) callBack("accept", filter, path);
  }

  static boolean accept(DirectoryStream.Filter<Path> filter, Path path) throws IOException {
    return filter.accept(path);
  }

  /** This also keeps a file channel from giving the descriptor of another JVM to the kernel. */
  @FilterArgument("sun/nio/ch/FileChannelImpl.transferTo(")
  public static WritableByteChannel wrapTarget(WritableByteChannel target) {
    return Links.isForeign(target) || belongsToCaller(target) ? new OpaqueChannel(target) : target;
  }

  @FilterArgument("sun/nio/ch/FileChannelImpl.transferFrom(")
  public static ReadableByteChannel wrapSource(ReadableByteChannel source) {
    return Links.isForeign(source) || belongsToCaller(source) ? new OpaqueChannel(source) : source;
  }

  private static final class OpaqueChannel implements ByteChannel {
    private final Channel channel;
    private final boolean callsBack;

    OpaqueChannel(Channel channel) {
      this.channel = channel;
      callsBack = belongsToCaller(channel);
    }

    @Override
    public int read(ByteBuffer buffer) throws IOException {
      return callsBack
          ? (Integer) callBack("readChannel", channel, buffer)
          : readChannel(channel, buffer);
    }

    @Override
    public int write(ByteBuffer buffer) throws IOException {
      return callsBack
          ? (Integer) callBack("writeChannel", channel, buffer)
          : writeChannel(channel, buffer);
    }

    @Override
    public boolean isOpen() {
      return callsBack ? (Boolean) callBack("isChannelOpen", channel) : channel.isOpen();
    }

    @Override
    public void close() throws IOException {
      channel.close();
    }
  }

  static int readChannel(Channel channel, ByteBuffer buffer) throws IOException {
    return ((ReadableByteChannel) channel).read(buffer);
  }

  static int writeChannel(Channel channel, ByteBuffer buffer) throws IOException {
    return ((WritableByteChannel) channel).write(buffer);
  }

  static boolean isChannelOpen(Channel channel) {
    return channel.isOpen();
  }

  /** Older versions inherit this method, which is then not forwarded. */
  @FilterArgument("java/io/FileInputStream.transferTo since 21")
  public static OutputStream wrapStream(OutputStream stream) {
    return belongsToCaller(stream) ? new CallersStream(stream) : stream;
  }

  private static final class CallersStream extends OutputStream {
    private final OutputStream stream;

    CallersStream(OutputStream stream) {
      this.stream = stream;
    }

    @Override
    public void write(int value) {
      write(new byte[] {(byte) value}, 0, 1);
    }

    @Override
    public void write(byte[] bytes, int offset, int length) {
      callBack("writeStream", stream, bytes, offset, length);
    }
  }

  static void writeStream(OutputStream stream, byte[] bytes, int offset, int length)
      throws IOException {
    stream.write(bytes, offset, length);
  }
}
