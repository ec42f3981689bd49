package scifs.jvm.gateway;

import java.io.FileDescriptor;
import java.io.FileInputStream;
import java.io.FileOutputStream;
import java.io.IOException;
import java.io.OutputStream;
import java.io.RandomAccessFile;
import scifs.jvm.patch.Bridge;
import scifs.jvm.patch.OnEntry;
import scifs.jvm.patch.OnReturn;
import scifs.jvm.rewrite.Names;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.heap.ServiceThread;
import scifs.jvm.runtime.object.Jdk;
import scifs.jvm.runtime.type.ClassKeys;

/**
 * Keeps read-ahead and write-behind invisible. Before rank 0 uses a file or sends to a socket, it
 * performs the deferred writes and moves the file's descriptor back to the program's position.
 */
public final class Descriptors {
  private static final String INPUT = "java/io/FileInputStream.";
  private static final String OUTPUT = "java/io/FileOutputStream.";
  private static final String RANDOM_ACCESS = "java/io/RandomAccessFile.";
  private static final String CHANNEL = "sun/nio/ch/FileChannelImpl.";

  /** Another JVM has asked for one of this JVM's files. Until then, the hooks do nothing. */
  private static volatile boolean isSharing;

  /** Holds what cannot be computed while the JVM starts. */
  private static final class Fields {
    static final Class<?> CHANNEL_CLASS = ClassKeys.resolve("sun.nio.ch.FileChannelImpl");
    static final long OF_INPUT = Jdk.offset(FileInputStream.class, "fd");
    static final long OF_OUTPUT = Jdk.offset(FileOutputStream.class, "fd");
    static final long OF_RANDOM_ACCESS = Jdk.offset(RandomAccessFile.class, "fd");
    static final long OF_CHANNEL = Jdk.offset(CHANNEL_CLASS, "fd");
    static final long STATE = Jdk.offset(FileDescriptor.class, Names.FILE);
  }

  private Descriptors() {}

  static boolean isFileClass(Class<?> type) {
    return type == FileInputStream.class
        || type == FileOutputStream.class
        || type == RandomAccessFile.class
        || type == Fields.CHANNEL_CLASS;
  }

  /** Accepts a stream, a channel or a descriptor of this JVM. */
  private static FileDescriptor fileDescriptorOf(Object file) {
    if (file instanceof FileDescriptor descriptor) {
      return descriptor;
    }
    long offset = Fields.OF_CHANNEL;
    if (file instanceof FileInputStream) {
      offset = Fields.OF_INPUT;
    } else if (file instanceof FileOutputStream) {
      offset = Fields.OF_OUTPUT;
    } else if (file instanceof RandomAccessFile) {
      offset = Fields.OF_RANDOM_ACCESS;
    }
    return (FileDescriptor) Heap.U.getReference(file, offset);
  }

  /** Returns null if the file has no state yet. */
  private static Descriptor find(Object file) {
    return (Descriptor) Heap.U.getReferenceVolatile(fileDescriptorOf(file), Fields.STATE);
  }

  static Descriptor of(Object file) {
    if (find(file) == null) {
      FileDescriptor descriptor = fileDescriptorOf(file);
      Heap.U.compareAndSetReference(descriptor, Fields.STATE, null, new Descriptor(descriptor));
    }
    return find(file);
  }

  /** Runs on rank 0 for a JVM that starts to stream from or to a file. */
  static OpenFile share(Object file) throws IOException {
    startSharing();
    return of(file).share();
  }

  private static synchronized void startSharing() {
    if (!isSharing) {
      new ServiceThread("scifs-write-behind", Outbox.get()::pump).start();
      isSharing = true;
    }
  }

  @OnEntry({
    "sun/nio/ch/DatagramChannelImpl.send(Ljava/nio/ByteBuffer;",
    "sun/nio/ch/IOUtil.write",
    "sun/nio/ch/NioSocketImpl.write"
  })
  public static void writeDeferred() {
    if (isSharing) {
      Outbox.get().drainIfUsed();
    }
  }

  @OnEntry({INPUT + "*", OUTPUT + "*", RANDOM_ACCESS + "*", CHANNEL + "*"})
  public static void beforeUse(Object file) {
    if (isSharing) {
      writeDeferred();
      Descriptor descriptor = find(file);
      if (descriptor != null) {
        descriptor.undoReadAhead();
      }
    }
  }

  @OnEntry({
    OUTPUT + "write",
    RANDOM_ACCESS + "write",
    RANDOM_ACCESS + "writeBytes([",
    CHANNEL + "force",
    CHANNEL + "write",
    "java/io/FileDescriptor.sync"
  })
  public static void reportDeferredError(Object file) throws IOException {
    if (isSharing) {
      writeDeferred();
      Descriptor descriptor = find(file);
      if (descriptor != null) {
        descriptor.throwFailure();
      }
    }
  }

  @OnReturn({
    OUTPUT + "write",
    RANDOM_ACCESS + "setLength",
    RANDOM_ACCESS + "write",
    RANDOM_ACCESS + "writeBytes(["
  })
  public static void afterWriting(Object file) {
    if (FileCopies.exist()) {
      FileCopies.update(of(file).fileKey);
    }
  }

  @OnReturn({CHANNEL + "write(Ljava/nio/ByteBuffer;"})
  public static int afterWritingBuffer(int count, Object file) {
    afterWriting(file);
    return count;
  }

  @OnReturn({CHANNEL + "write([", CHANNEL + "transferFrom("})
  public static long afterWritingMany(long count, Object file) {
    afterWriting(file);
    return count;
  }

  @OnReturn(CHANNEL + "truncate(J)Ljava/nio/channels/FileChannel;")
  public static Object afterTruncating(Object channel) {
    afterWriting(channel);
    return channel;
  }

  @OnEntry({
    INPUT + "close",
    OUTPUT + "close",
    RANDOM_ACCESS + "close",
    CHANNEL + "implCloseChannel"
  })
  public static void beforeClosing(Object file) {
    Descriptor descriptor = isSharing ? find(file) : null;
    if (descriptor != null) {
      descriptor.stopStreaming();
    }
  }

  @OnReturn({OUTPUT + "close", RANDOM_ACCESS + "close", CHANNEL + "implCloseChannel"})
  public static void afterClosing(Object file) throws IOException {
    // A stream and its channel close each other, and an exception must not cut that short.
    if (isSharing && !fileDescriptorOf(file).valid()) {
      reportDeferredError(file);
    }
  }

  /** The JDK's streams on files and channels inherit a method that does nothing. */
  @OnEntry("java/io/OutputStream.flush")
  public static void onFlush(OutputStream stream) throws IOException {
    Object file = Gateway.isActive() ? fileBehind(stream) : null;
    if (file == null) {
      return;
    }
    if (!Links.isForeign(file)) {
      reportDeferredError(file);
      return;
    }
    Link link = Links.of(file);
    FileAccess.of(link.delegate == null ? link : Links.of(link.delegate)).flush();
  }

  private static Object fileBehind(OutputStream stream) {
    Class<?> type = stream.getClass();
    String field;
    switch (type.getName()) {
      case "java.nio.channels.Channels$1" -> field = "val$ch";
      case "sun.nio.ch.ChannelOutputStream" -> field = "ch";
      default -> {
        return stream instanceof FileOutputStream ? stream : null;
      }
    }
    Object channel = Heap.U.getReference(stream, Jdk.offset(type, field));
    return Fields.CHANNEL_CLASS.isInstance(channel) ? channel : null;
  }

  /** Runs on rank 0, after the deferred writes like every request. */
  static void flush(OpenFile file) throws IOException {
    file.descriptor.get().throwFailure();
  }

  /** Fails the job if it has lost output without anyone being told. */
  @OnEntry("java/lang/Shutdown.halt(")
  @OnReturn("java/lang/Shutdown.shutdown")
  public static void beforeExit() {
    if (isSharing) {
      writeDeferred();
      Descriptor.failIfAnyIsUnreported();
    }
  }

  @Bridge(INPUT + "readBytes")
  static native int readDirectly(FileInputStream stream, byte[] bytes, int offset, int length)
      throws IOException;

  @Bridge(INPUT + "position0")
  static native long positionOf(FileInputStream stream) throws IOException;

  @Bridge(INPUT + "skip0")
  static native long skipDirectly(FileInputStream stream, long bytes) throws IOException;

  @Bridge(OUTPUT + "writeBytes")
  static native void writeDirectly(
      FileOutputStream stream, byte[] bytes, int offset, int length, boolean appends)
      throws IOException;
}
