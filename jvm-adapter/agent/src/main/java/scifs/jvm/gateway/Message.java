package scifs.jvm.gateway;

import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.List;
import java.util.Objects;
import jdk.internal.misc.Unsafe;
import scifs.jvm.runtime.mirror.Exports;
import scifs.jvm.runtime.mirror.Materializer;
import scifs.jvm.runtime.mirror.Promotion;

/**
 * Writes or reads the values of a request or a reply, in order. Primitive values and bytes are
 * copied, and other objects are shared.
 */
final class Message {
  /** This many bytes follow the values directly, which leaves the message short. */
  private static final int INLINE_BYTES_MAX = 768;

  /** This many fit the room that both ends share. More travel in memory of their own. */
  static final int BULK_BYTES_MAX = 128 << 10;

  private static final Unsafe U = Unsafe.getUnsafe();

  // The kinds of values.
  private static final int REFERENCE = 0;
  private static final int BOOLEAN = 1;
  private static final int BYTE = 2;
  private static final int CHAR = 3;
  private static final int SHORT = 4;
  private static final int INT = 5;
  private static final int LONG = 6;
  private static final int FLOAT = 7;
  private static final int DOUBLE = 8;

  private final Memory memory;
  private final long limit;
  private final long bulkOffset;
  private long offset;

  /** The collector does not scan a message, so its writer keeps the objects alive. */
  private final List<Object> written = new ArrayList<>();

  /** The values lie between the offset and the limit. */
  Message(Memory memory, long offset, long limit, long bulkOffset) {
    this.memory = memory;
    this.offset = offset;
    this.limit = limit;
    this.bulkOffset = bulkOffset;
  }

  /** Returns the address that follows the values and any inline bytes. */
  long endAddress() {
    return memory.address + offset;
  }

  private long nextWord() {
    return memory.address + advance(Long.BYTES);
  }

  /** Returns the offset of the next bytes. */
  private long advance(int bytes) {
    Objects.checkFromIndexSize(offset, bytes, limit);
    offset += bytes;
    return offset - bytes;
  }

  void putLong(long value) {
    U.putLong(nextWord(), value);
  }

  long getLong() {
    return U.getLong(nextWord());
  }

  void putLongs(long[] values) {
    putLong(values.length);
    for (long value : values) {
      putLong(value);
    }
  }

  long[] getLongs() {
    long[] values = new long[(int) getLong()];
    for (int i = 0; i < values.length; i++) {
      values[i] = getLong();
    }
    return values;
  }

  void putBoolean(boolean value) {
    putLong(value ? 1 : 0);
  }

  boolean getBoolean() {
    return getLong() != 0;
  }

  void putValue(Object value) {
    if (value instanceof Boolean box) {
      put(BOOLEAN, box ? 1 : 0);
    } else if (value instanceof Byte box) {
      put(BYTE, box);
    } else if (value instanceof Character box) {
      put(CHAR, box);
    } else if (value instanceof Short box) {
      put(SHORT, box);
    } else if (value instanceof Integer box) {
      put(INT, box);
    } else if (value instanceof Long box) {
      put(LONG, box);
    } else if (value instanceof Float box) {
      put(FLOAT, Float.floatToRawIntBits(box));
    } else if (value instanceof Double box) {
      put(DOUBLE, Double.doubleToRawLongBits(box));
    } else {
      putObject(value);
    }
  }

  /** Unlike {@link #putValue}, this keeps the identity of a box. */
  void putObject(Object object) {
    written.add(object);
    put(REFERENCE, Promotion.share(object));
  }

  private void put(int kind, long bits) {
    putLong(kind);
    putLong(bits);
  }

  Object getValue() {
    int kind = (int) getLong();
    if (kind == REFERENCE) {
      return Materializer.load(nextWord());
    }
    long bits = getLong();
    return switch (kind) {
      case BOOLEAN -> Boolean.valueOf(bits != 0);
      case BYTE -> Byte.valueOf((byte) bits);
      case CHAR -> Character.valueOf((char) bits);
      case SHORT -> Short.valueOf((short) bits);
      case INT -> Integer.valueOf((int) bits);
      case LONG -> Long.valueOf(bits);
      case FLOAT -> Float.valueOf(Float.intBitsToFloat((int) bits));
      default -> Double.valueOf(Double.longBitsToDouble(bits));
    };
  }

  /** Ends the message with this many bytes, and returns the buffer that the caller must fill. */
  ByteBuffer putBytes(int length) {
    putLong(length);
    if (length <= INLINE_BYTES_MAX) {
      return memory.view(advance(length), length);
    } else if (length > BULK_BYTES_MAX) {
      Memory own = new Memory(length);
      putValue(own);
      own.prepareToWrite(0, length);
      return own.view(0, length);
    }
    memory.prepareToWrite(bulkOffset, length);
    return memory.view(bulkOffset, length);
  }

  /** Returns the bytes at the end of the message. They are valid until the next is written. */
  ByteBuffer getBytes() {
    int length = (int) getLong();
    if (length <= INLINE_BYTES_MAX) {
      return memory.view(advance(length), length);
    } else if (length > BULK_BYTES_MAX) {
      Memory own = (Memory) getValue();
      own.prepareToRead(0, length);
      return own.view(0, length);
    }
    memory.prepareToRead(bulkOffset, length);
    return memory.view(bulkOffset, length);
  }

  /** The writer calls this once the message has been read. */
  void discard() {
    for (Object object : written) {
      Exports.onPublished(object);
    }
    written.clear();
  }
}
