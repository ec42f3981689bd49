package scifs.jvm.gateway;

import java.nio.ByteBuffer;
import java.nio.channels.AsynchronousChannel;
import java.util.Arrays;
import java.util.Objects;
import java.util.Set;
import scifs.jvm.runtime.object.Jdk;

/**
 * Describes the buffer of a method that reads or writes bytes and does not keep its buffer. Only
 * the bytes travel with such a call. Sharing the buffer would be correct too, but would move its
 * pages back and forth, and slow down all other uses of it.
 */
final class Transfer {
  private enum Form {
    ARRAY,
    ARRAY_RANGE,
    BUFFER,
    BUFFER_RANGE
  }

  private static final Set<String> READS = Set.of("read", "readFully", "readNBytes", "receive");
  private static final Set<String> WRITES = Set.of("write", "send");

  /** The buffer is the argument after the receiver, and may be followed by a range. */
  private static final int BUFFER = 1;

  private static final int OFFSET = 2;
  private static final int LENGTH = 3;

  final boolean isRead;
  private final Form form;

  private Transfer(boolean isRead, Form form) {
    this.isRead = isRead;
    this.form = form;
  }

  /** Returns null for any other method. */
  static Transfer of(Class<?> declaring, String name, String descriptor) {
    boolean keepsBuffer = AsynchronousChannel.class.isAssignableFrom(declaring);
    if (!Jdk.contains(declaring.getModule()) || keepsBuffer) {
      return null;
    }
    Form form = formOf(descriptor);
    if (form == null || !READS.contains(name) && !WRITES.contains(name)) {
      return null;
    }
    return new Transfer(READS.contains(name), form);
  }

  private static Form formOf(String descriptor) {
    if (descriptor.startsWith("([B)")) {
      return Form.ARRAY;
    } else if (descriptor.startsWith("([BII)")) {
      return Form.ARRAY_RANGE;
    } else if (descriptor.startsWith("(Ljava/nio/ByteBuffer;")) {
      return Form.BUFFER;
    }
    return descriptor.startsWith("([Ljava/nio/ByteBuffer;II)") ? Form.BUFFER_RANGE : null;
  }

  /**
   * Returns the caller's buffers, with a view in place of an array. Returns null if the arguments
   * are invalid, in which case the method must get them as they are, to throw its own exception.
   */
  ByteBuffer[] buffersOf(Object[] arguments) {
    Object buffer = arguments[BUFFER];
    if (buffer == null) {
      return null;
    }
    try {
      ByteBuffer[] buffers =
          switch (form) {
            case ARRAY -> new ByteBuffer[] {ByteBuffer.wrap((byte[]) buffer)};
            case ARRAY_RANGE ->
                new ByteBuffer[] {
                  ByteBuffer.wrap((byte[]) buffer, (int) arguments[OFFSET], (int) arguments[LENGTH])
                };
            case BUFFER -> new ByteBuffer[] {(ByteBuffer) buffer};
            case BUFFER_RANGE ->
                range((ByteBuffer[]) buffer, (int) arguments[OFFSET], (int) arguments[LENGTH]);
          };
      for (ByteBuffer each : buffers) {
        if (each == null || isRead && each.isReadOnly()) {
          return null;
        }
      }
      return remaining(buffers) <= Integer.MAX_VALUE / 2 ? buffers : null;
    } catch (IndexOutOfBoundsException e) {
      return null;
    }
  }

  private static ByteBuffer[] range(ByteBuffer[] buffers, int offset, int length) {
    Objects.checkFromIndexSize(offset, length, buffers.length);
    return Arrays.copyOfRange(buffers, offset, offset + length);
  }

  static long remaining(ByteBuffer[] buffers) {
    long bytes = 0;
    for (ByteBuffer buffer : buffers) {
      bytes += buffer.remaining();
    }
    return bytes;
  }

  /** Returns whether the argument at this index is the buffer. */
  static boolean isBuffer(int index) {
    return index == BUFFER;
  }

  /** Makes the method use the whole array of a new heap buffer. */
  void substitute(Object[] arguments, ByteBuffer buffer) {
    arguments[BUFFER] =
        switch (form) {
          case ARRAY, ARRAY_RANGE -> buffer.array();
          case BUFFER -> buffer;
          case BUFFER_RANGE -> new ByteBuffer[] {buffer};
        };
    if (form == Form.ARRAY_RANGE || form == Form.BUFFER_RANGE) {
      arguments[OFFSET] = 0;
      arguments[LENGTH] = form == Form.ARRAY_RANGE ? buffer.capacity() : 1;
    }
  }

  /** Returns how many bytes of a substituted buffer the method has read or written. */
  int countOf(ByteBuffer buffer, Object result, boolean hasFailed) {
    if (form == Form.BUFFER || form == Form.BUFFER_RANGE) {
      return buffer.position();
    } else if (hasFailed) {
      return 0;
    }
    return result instanceof Integer count ? Math.max(0, count) : buffer.capacity();
  }

  /** Copies the remaining bytes of the buffers, and does not advance them. */
  static void gather(ByteBuffer[] buffers, ByteBuffer target) {
    for (ByteBuffer buffer : buffers) {
      target.put(buffer.duplicate());
    }
  }

  /** Moves as many bytes as fit into the buffers. */
  static void scatter(ByteBuffer source, ByteBuffer[] buffers) {
    for (ByteBuffer buffer : buffers) {
      int count = Math.min(buffer.remaining(), source.remaining());
      buffer.put(source.slice(source.position(), count));
      source.position(source.position() + count);
    }
  }

  static void advance(ByteBuffer[] buffers, int bytes) {
    int left = bytes;
    for (ByteBuffer buffer : buffers) {
      int count = Math.min(buffer.remaining(), left);
      buffer.position(buffer.position() + count);
      left -= count;
    }
  }
}
