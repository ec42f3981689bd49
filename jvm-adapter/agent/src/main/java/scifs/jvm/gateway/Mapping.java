package scifs.jvm.gateway;

import java.io.File;
import java.io.IOException;
import java.io.RandomAccessFile;
import java.nio.ByteBuffer;
import java.nio.MappedByteBuffer;
import java.nio.channels.FileChannel;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import scifs.jvm.job.Job;
import scifs.jvm.job.Node;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.symbol.Stubs;

/**
 * A mapping of a file. Its own JVM uses the real mapping. Other JVMs map a file on SciFS again, and
 * read any other from a copy in the shared heap.
 */
final class Mapping implements Region, FileCopies.Copy {
  private static final int CHUNK_BYTES = 1 << 20;

  /** This JVM's mappings by address, until they are unmapped. */
  private static final Map<Long, Mapping> OWN = new ConcurrentHashMap<>();

  private static volatile boolean hasWarned;

  private final Node owner = Job.here();
  private final long address;
  private final long fileOffset;
  private final long bytes;
  private final FileChannel.MapMode mode;
  private final String path;
  private final Object fileKey;
  private final boolean isOnMount;

  // This object's monitor guards these.
  private boolean isUnmapped;
  private Memory copy;
  private volatile long copyAddress;

  /** The mapping of a JVM other than the owner. Each JVM has its own value. */
  private MappedByteBuffer remapped;

  Mapping(long address, Descriptor file, FileChannel.MapMode mode, long fileOffset, long bytes) {
    this.address = address;
    this.fileOffset = fileOffset;
    this.bytes = bytes;
    this.mode = mode;
    path = file.path;
    fileKey = file.fileKey;
    isOnMount = Directories.isOnMount(path);
    OWN.put(address, this);
  }

  @Override
  public long localAddress() {
    if (owner.isHere()) {
      return address;
    }
    boolean isPrivate = mode == FileChannel.MapMode.PRIVATE;
    if (isOnMount && !isPrivate && Directories.isOnMount(path) && bytes <= Integer.MAX_VALUE) {
      return remap();
    }
    if (isOnMount || mode != FileChannel.MapMode.READ_ONLY || Job.rankOf(owner) < 0) {
      throw Stubs.refusal(
          "this mapping of "
              + path
              + " works only in the JVM that created it; map it READ_ONLY, or keep the file on a"
              + " SciFS mount that has the same path on all ranks and map less than 2 GiB at once");
    }
    if (copyAddress == 0) {
      Lines.callStatic(owner, Mapping.class, "createCopy", this);
    }
    return copyAddress;
  }

  private synchronized long remap() {
    if (remapped == null) {
      boolean isReadOnly = mode == FileChannel.MapMode.READ_ONLY;
      try (RandomAccessFile file = new RandomAccessFile(path, isReadOnly ? "r" : "rw")) {
        remapped = file.getChannel().map(mode, fileOffset, bytes);
      } catch (IOException e) {
        throw Stubs.refusal("cannot map " + path + " again in " + Heap.jvmName() + ": " + e);
      }
    }
    return Buffers.addressOf(remapped);
  }

  /** Runs in the owner. */
  static void createCopy(Mapping mapping) throws IOException {
    synchronized (mapping) {
      if (mapping.copyAddress == 0) {
        mapping.copyAddress = mapping.isUnmapped ? mapping.address : mapping.copy();
      }
    }
  }

  private long copy() throws IOException {
    Memory cached = FileCache.get(path, fileKey);
    if (cached != null && fileOffset + bytes <= cached.bytes) {
      return cached.address + fileOffset;
    }
    copy = new Memory(bytes);
    if (fileKey != null) {
      FileCopies.add(fileKey, this);
    }
    for (long offset = 0; offset < bytes; offset += CHUNK_BYTES) {
      long count = Math.min(CHUNK_BYTES, bytes - offset);
      copy.prepareToWrite(offset, count);
      Heap.U.copyMemory(address + offset, copy.address + offset, count);
    }
    return copy.address;
  }

  @Override
  public synchronized void onFileChanged() {
    if (copy == null) {
      return;
    }
    if (!hasWarned) {
      hasWarned = true;
      Gateway.warn(
          path
              + " is written while other JVMs have it mapped, so each write compares the whole"
              + " mapping with their copy; keep such a file on a SciFS mount");
    }
    // Pages beyond the end of a truncated file must not be touched.
    long present = Math.min(bytes, new File(path).length() - fileOffset);
    for (long offset = 0; offset < present; offset += Heap.PAGE_BYTES) {
      int count = (int) Math.min(Heap.PAGE_BYTES, present - offset);
      ByteBuffer current = Buffers.wrap(this, address + offset, count);
      ByteBuffer copied = copy.view(offset, count);
      if (!copied.equals(current)) {
        copied.put(current);
      }
    }
  }

  static void beforeUnmapping(long address) {
    Mapping mapping = OWN.remove(address);
    if (mapping != null) {
      synchronized (mapping) {
        mapping.isUnmapped = true;
        mapping.copy = null;
      }
      FileCopies.remove(mapping);
    }
  }
}
