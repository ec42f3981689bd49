package scifs.jvm.gateway;

import java.io.FileDescriptor;
import java.io.FileInputStream;
import java.io.FileOutputStream;
import java.io.IOException;
import java.io.InputStream;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.attribute.BasicFileAttributes;
import java.util.Collections;
import java.util.Set;
import java.util.WeakHashMap;
import java.util.concurrent.ConcurrentHashMap;
import jdk.internal.access.SharedSecrets;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.heap.ServiceThread;
import scifs.jvm.runtime.mirror.Promotion;

/** Rank 0's side of an {@link OpenFile}. It is stored in the {@code FileDescriptor}. */
final class Descriptor implements FileCopies.Copy {
  // The flags of open(2).
  private static final int ACCESS_MODE = 3;
  private static final int READ_ONLY = 0;
  private static final int SYNCHRONOUS = 010000;

  private static final int COPY_BYTES = 256 << 10;

  /** The descriptors whose writes other JVMs may defer. */
  private static final Set<Descriptor> DEFERRING =
      Collections.synchronizedSet(Collections.newSetFromMap(new WeakHashMap<>()));

  /** The descriptors with a failure. */
  private static final Set<Descriptor> UNREPORTED = ConcurrentHashMap.newKeySet();

  private final FileDescriptor descriptor;
  private final Path link;

  /** Identifies the file, or is null unless it is a regular one. */
  final Object fileKey;

  final String path;
  final boolean wasEmpty;

  /** Null until another JVM asks for it. */
  private volatile OpenFile shared;

  /** This object's monitor guards it. */
  private boolean isClosing;

  /** The descriptor may be ahead of the program. */
  private volatile boolean hasReadAhead;

  /** The threads of this JVM that are about to use the position of the descriptor. */
  private final Set<Thread> users = ConcurrentHashMap.newKeySet();

  /** The error of a deferred write that nobody has been told about. */
  private volatile IOException failure;

  // These work on the descriptor without the hooks, and without being interruptible.
  private FileInputStream input;
  private FileOutputStream output;

  Descriptor(FileDescriptor descriptor) {
    this.descriptor = descriptor;
    int number = SharedSecrets.getJavaIOFileDescriptorAccess().get(descriptor);
    // Below /proc/self, this would name a descriptor of rank 0.
    link = Path.of("/proc/thread-self/fd/" + number);
    Object key = null;
    boolean isEmpty = false;
    String target = "a closed file";
    try {
      BasicFileAttributes attributes = Files.readAttributes(link, BasicFileAttributes.class);
      key = attributes.isRegularFile() ? attributes.fileKey() : null;
      isEmpty = attributes.size() == 0;
      target = Files.readSymbolicLink(link).toString();
    } catch (IOException closed) {
      // The next operation on the descriptor reports that.
    }
    fileKey = key;
    path = target;
    wasEmpty = isEmpty;
  }

  synchronized OpenFile share() throws IOException {
    if (shared != null) {
      return shared;
    }
    // Other JVMs use a direct file without rank 0, and the standard streams have their own order.
    boolean isStandard = descriptor == FileDescriptor.out || descriptor == FileDescriptor.err;
    boolean isRegular = fileKey != null && !isClosing;
    boolean isPlain = isRegular && !isStandard && !Directories.isDirect(path);
    int flags = isPlain ? flags() : 0;
    boolean isReadOnly = (flags & ACCESS_MODE) == READ_ONLY;
    if (isPlain) {
      input = new FileInputStream(descriptor);
      output = new FileOutputStream(descriptor);
    }
    boolean mayReadAhead = isPlain && isReadOnly;
    boolean mayDefer = isPlain && !isReadOnly && (flags & SYNCHRONOUS) == 0;
    Memory cached = mayReadAhead ? FileCache.get(path, fileKey) : null;
    OpenFile file = new OpenFile(this, cached, mayReadAhead, mayDefer);
    // Another thread could otherwise use it while this one shares it.
    Promotion.share(file);
    shared = file;
    if (mayDefer) {
      DEFERRING.add(this);
      if (!FileCopies.of(fileKey).isEmpty() || Mapping.exists(fileKey)) {
        stopDeferring(fileKey);
      }
    }
    return file;
  }

  /** Makes all further writes to a file wait for rank 0. */
  static void stopDeferring(Object fileKey) {
    for (Descriptor writer : DEFERRING.toArray(new Descriptor[0])) {
      if (writer.fileKey.equals(fileKey)) {
        writer.stopStreaming();
      }
    }
  }

  private int flags() throws IOException {
    Path info = Path.of("/proc/self/fdinfo").resolve(link.getFileName());
    try (InputStream in = new FileInputStream(info.toString())) {
      for (String line : new String(in.readAllBytes(), StandardCharsets.US_ASCII).split("\n")) {
        if (line.startsWith("flags:")) {
          return Integer.parseInt(line.substring("flags:".length()).strip(), 8);
        }
      }
    }
    throw new IOException(info + " has no flags");
  }

  /** Reads into the start of a window, and returns the number of bytes. It throws only for none. */
  int readAhead(Memory window, int bytes) throws IOException {
    byte[] chunk = new byte[Math.min(bytes, COPY_BYTES)];
    int total = 0;
    while (total < bytes) {
      int count;
      try {
        count = Descriptors.readDirectly(input, chunk, 0, Math.min(chunk.length, bytes - total));
      } catch (IOException e) {
        if (total == 0) {
          throw e;
        }
        // The descriptor has moved past the earlier chunks. The next read finds the error again.
        break;
      }
      if (count <= 0) {
        break;
      }
      if (total == 0) {
        window.prepareToWrite(0, count < chunk.length ? count : bytes);
      }
      window.view(total, count).put(chunk, 0, count);
      total += count;
    }
    return total;
  }

  long position() throws IOException {
    return Descriptors.positionOf(input);
  }

  /** Returns the bytes from the descriptor's position to the end of the file. */
  long remaining() throws IOException {
    return Descriptors.sizeOf(input) - position();
  }

  /** Moves the descriptor forward to an offset, and returns where it was. */
  long skipTo(long offset) throws IOException {
    long position = position();
    Descriptors.skipDirectly(input, Math.max(0, offset - position));
    return position;
  }

  /** Returns false if the descriptor must not be moved now. Requires the shared file's monitor. */
  boolean startReadAhead() {
    if (hasReadAhead) {
      return true;
    }
    // A user that arrives after this store waits for the monitor, and then undoes the read-ahead.
    hasReadAhead = true;
    if (!users.isEmpty()) {
      hasReadAhead = false;
      return false;
    }
    FileCopies.add(fileKey, link, this);
    if (Mapping.isWritable(fileKey)) {
      // Nothing would announce a store to that mapping.
      undoReadAhead();
    }
    return hasReadAhead;
  }

  /** Gives the current thread the program's position, and keeps read-ahead from moving it. */
  void beginUse() {
    users.add(Thread.currentThread());
    undoReadAhead();
  }

  void endUse() {
    users.remove(Thread.currentThread());
  }

  long inode() throws IOException {
    return (Long) Files.getAttribute(link, "unix:ino");
  }

  @Override
  public void onFileChanged() {
    undoReadAhead();
  }

  /** Moves the descriptor back to where the program believes it to be. */
  void undoReadAhead() {
    if (!hasReadAhead) {
      return;
    }
    synchronized (shared) {
      FileCopies.remove(this);
      long unread = shared.giveBack();
      try {
        if (unread > 0) {
          Descriptors.skipDirectly(input, -unread);
        }
      } catch (IOException e) {
        throw ServiceThread.fail("cannot seek in " + path, e);
      }
      // Other threads use the descriptor as soon as they see this.
      hasReadAhead = false;
    }
  }

  /**
   * Performs a deferred write. After an error, the file would have a gap, so the rest is dropped.
   */
  void write(byte[] bytes, int offset, int length) {
    if (failure != null) {
      return;
    }
    try {
      Descriptors.writeDirectly(output, bytes, offset, length, false);
    } catch (IOException e) {
      failure = e;
      UNREPORTED.add(this);
      shared.setFailed(true);
    }
  }

  /** Throws the error of a deferred write, once. */
  void throwFailure() throws IOException {
    IOException taken = failure;
    if (taken != null) {
      failure = null;
      UNREPORTED.remove(this);
      shared.setFailed(false);
      throw new IOException(taken.getMessage());
    }
  }

  static void failIfAnyIsUnreported() {
    for (Descriptor descriptor : UNREPORTED) {
      throw Heap.fail(
          "output to "
              + descriptor.path
              + " was lost ("
              + descriptor.failure.getMessage()
              + "), and the program ended without closing the file");
    }
  }

  void beforeClosing() {
    synchronized (this) {
      isClosing = true;
    }
    stopStreaming();
  }

  /** Makes other JVMs forward their calls, and writes what they have deferred. */
  private void stopStreaming() {
    if (shared != null) {
      shared.stopStreaming();
      DEFERRING.remove(this);
      // This also waits for a writer that has checked the file already.
      Outbox.get().drain();
      undoReadAhead();
    }
  }
}
