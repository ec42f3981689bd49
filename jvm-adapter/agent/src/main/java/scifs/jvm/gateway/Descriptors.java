package scifs.jvm.gateway;

import java.io.FileDescriptor;
import java.io.FileInputStream;
import java.io.FileOutputStream;
import java.io.IOException;
import java.io.OutputStream;
import java.io.RandomAccessFile;
import java.nio.channels.FileChannel;
import scifs.jvm.patch.Bridge;
import scifs.jvm.patch.Intercept;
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
  private static final String CHILD_OUTPUT = "java.lang.Process$PipeInputStream";

  /** Another JVM has asked for one of this JVM's files. Until then, the hooks do nothing. */
  private static volatile boolean isSharing;

  /** Holds what cannot be computed while the JVM starts. */
  private static final class Fields {
    static final Class<?> CHANNEL_CLASS = ClassKeys.resolve("sun.nio.ch.FileChannelImpl");
    static final long OF_INPUT = Jdk.offset(FileInputStream.class, "fd");
    static final long OF_OUTPUT = Jdk.offset(FileOutputStream.class, "fd");
    static final long OF_RANDOM_ACCESS = Jdk.offset(RandomAccessFile.class, "fd");
    static final long OF_CHANNEL = Jdk.offset(CHANNEL_CLASS, "fd");
    static final long OF_CHANNEL_INPUT =
        Jdk.offset(ClassKeys.resolve("sun.nio.ch.ChannelInputStream"), "ch");
    static final long POSITION_LOCK = Jdk.offset(CHANNEL_CLASS, "positionLock");
    static final long STATE = Jdk.offset(FileDescriptor.class, Names.FILE);

    /** The state of a file that had none when its close began. */
    static final Object CLOSING = new Object();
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
    Object state = Heap.U.getReferenceVolatile(fileDescriptorOf(file), Fields.STATE);
    return state instanceof Descriptor descriptor ? descriptor : null;
  }

  static Descriptor of(Object file) {
    if (find(file) == null) {
      FileDescriptor descriptor = fileDescriptorOf(file);
      Heap.U.compareAndSetReference(descriptor, Fields.STATE, null, new Descriptor(descriptor));
    }
    Descriptor found = find(file);
    // A file that is being closed gets the state of an invalid descriptor.
    return found != null ? found : new Descriptor(new FileDescriptor());
  }

  /** Runs on rank 0 for a JVM that starts to stream from or to a file. */
  static OpenFile share(Object file) throws IOException {
    startSharing();
    Descriptor descriptor = of(file);
    if (descriptor.fileKey != null && Fields.CHANNEL_CLASS.isInstance(file)) {
      // This waits for a read that began too early to be recorded as a use.
      synchronized (Heap.U.getReference(file, Fields.POSITION_LOCK)) {
        return descriptor.share();
      }
    }
    return descriptor.share();
  }

  private static synchronized void startSharing() {
    if (!isSharing) {
      new ServiceThread("scifs-write-behind", Outbox.get()::pump).start();
      isSharing = true;
    }
  }

  @OnEntry({
    "java/lang/ProcessHandleImpl.destroyProcess",
    "sun/nio/ch/DatagramChannelImpl.send(Ljava/nio/ByteBuffer;",
    "sun/nio/ch/IOUtil.write",
    "sun/nio/ch/NioSocketImpl.write",
    "sun/nio/ch/SimpleAsynchronousFileChannelImpl.*",
    "sun/nio/fs/UnixFileAttributeViews$Basic.*",
    "sun/nio/fs/UnixFileAttributeViews$Posix.*"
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

  @OnEntry({INPUT + "read(", RANDOM_ACCESS + "read(", CHANNEL + "beginBlocking"})
  public static void beginUse(Object file) {
    Descriptor descriptor = isSharing ? find(file) : null;
    if (descriptor != null) {
      descriptor.beginUse();
    }
  }

  @OnEntry(CHANNEL + "endBlocking")
  public static void endUse(Object file) {
    Descriptor descriptor = isSharing ? find(file) : null;
    if (descriptor != null) {
      descriptor.endUse();
    }
  }

  @OnReturn({INPUT + "read(", RANDOM_ACCESS + "read("})
  public static int afterReading(int result, Object file) {
    endUse(file);
    // A child process may be reporting that it has written a file.
    if (FileCopies.exist() && file.getClass().getName().equals(CHILD_OUTPUT)) {
      FileCopies.check();
    }
    return result;
  }

  @OnEntry({
    OUTPUT + "write",
    RANDOM_ACCESS + "write",
    RANDOM_ACCESS + "writeBytes([ since 19",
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
    RANDOM_ACCESS + "writeBytes",
    RANDOM_ACCESS + "writeChars"
  })
  public static void afterWriting(Object file) {
    if (FileCopies.exist()) {
      FileCopies.update(of(file).fileKey);
    }
  }

  /** Opening a file may have truncated it. */
  @OnReturn(OUTPUT + "open(")
  public static void afterOpeningOutput(Object stream, String path, boolean appends) {
    if (FileCopies.exist() && !appends) {
      updateIfEmpty(fileDescriptorOf(stream));
    }
  }

  @OnReturn("sun/nio/fs/UnixChannelFactory.open")
  public static FileDescriptor afterOpening(FileDescriptor descriptor) {
    if (FileCopies.exist()) {
      updateIfEmpty(descriptor);
    }
    return descriptor;
  }

  private static void updateIfEmpty(FileDescriptor opened) {
    // The state is not kept, because the file may be renamed before anything needs its path.
    Descriptor descriptor = new Descriptor(opened);
    if (descriptor.wasEmpty) {
      FileCopies.update(descriptor.fileKey);
    }
  }

  /** Asynchronous channels write through these too. */
  @OnReturn({
    "sun/nio/ch/FileDispatcherImpl.pwrite before 20",
    "sun/nio/ch/FileDispatcherImpl.truncate before 20",
    "sun/nio/ch/UnixFileDispatcherImpl.pwrite since 20",
    "sun/nio/ch/UnixFileDispatcherImpl.truncate since 20"
  })
  public static int afterDispatching(int result, Object dispatcher, FileDescriptor descriptor) {
    afterWriting(descriptor);
    return result;
  }

  @OnReturn(CHANNEL + "transferTo(")
  public static long afterTransferring(
      long count, Object source, long position, long limit, Object target) {
    if (FileCopies.exist() && Fields.CHANNEL_CLASS.isInstance(target)) {
      afterWriting(target);
    }
    return count;
  }

  @OnReturn(CHANNEL + "write(Ljava/nio/ByteBuffer;)")
  public static int afterWritingBuffer(int count, Object file) {
    afterWriting(file);
    return count;
  }

  @OnReturn({CHANNEL + "write([", CHANNEL + "transferFrom("})
  public static long afterWritingMany(long count, Object file) {
    afterWriting(file);
    return count;
  }

  @OnEntry({
    INPUT + "close",
    OUTPUT + "close",
    RANDOM_ACCESS + "close",
    CHANNEL + "implCloseChannel"
  })
  public static void beforeClosing(Object file) {
    if (!Gateway.isActive()) {
      return;
    }
    // Another JVM may be about to ask for the file, and must not defer writes beyond the close.
    Heap.U.compareAndSetReference(fileDescriptorOf(file), Fields.STATE, null, Fields.CLOSING);
    Descriptor descriptor = find(file);
    if (descriptor != null) {
      descriptor.beforeClosing();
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
    Object target = link.delegate == null ? file : link.delegate;
    if (Links.isForeign(target)) {
      FileAccess.of(Links.of(target)).flush(target);
    } else {
      reportDeferredError(target);
    }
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

  public static boolean readsFileOfRankZero(Object stream) {
    if (!Gateway.isRemote()) {
      return false;
    }
    Object channel = channelBehind(stream);
    return Fields.CHANNEL_CLASS.isInstance(channel)
        && Links.isForeign(channel)
        && Links.of(channel).usesFileAccess();
  }

  /** The JDK's method asks the channel for its size and position, which would undo read-ahead. */
  @Intercept(value = "sun/nio/ch/ChannelInputStream.available", when = "readsFileOfRankZero")
  public static int available(Object stream) {
    FileChannel channel = (FileChannel) channelBehind(stream);
    return FileAccess.of(Links.of(channel)).available(channel);
  }

  private static Object channelBehind(Object stream) {
    return Heap.U.getReference(stream, Fields.OF_CHANNEL_INPUT);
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

  @Bridge(INPUT + "length0")
  static native long sizeOf(FileInputStream stream) throws IOException;

  @Bridge(INPUT + "skip0")
  static native long skipDirectly(FileInputStream stream, long bytes) throws IOException;

  @Bridge(OUTPUT + "writeBytes")
  static native void writeDirectly(
      FileOutputStream stream, byte[] bytes, int offset, int length, boolean appends)
      throws IOException;
}
