package scifs.jvm.gateway;

import static java.nio.file.StandardOpenOption.READ;
import static java.nio.file.StandardOpenOption.WRITE;

import java.io.File;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.MappedByteBuffer;
import java.nio.channels.FileChannel;
import java.nio.file.NoSuchFileException;
import java.nio.file.OpenOption;
import java.nio.file.Path;
import java.util.Map;
import java.util.Set;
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

  /** A few comparisons are normal for a file that was written just before it was mapped. */
  private static final int QUIET_COMPARISONS = 3;

  private static volatile boolean hasWarned;
  private static volatile boolean hasWarnedOfStores;

  private final Node owner = Job.here();
  private final long address;
  private final long fileOffset;
  private final long bytes;
  private final FileChannel.MapMode mode;
  private final String path;
  private final Object fileKey;
  private final boolean isOnMount;

  /** Identifies a file on SciFS on all machines. */
  private final long inode;

  // This object's monitor guards these.
  private boolean isUnmapped;
  private Memory copy;
  private int comparisons;
  private volatile long copyAddress;

  /** The mapping of a JVM other than the owner. Each JVM has its own value. */
  private MappedByteBuffer remapped;

  Mapping(long address, Descriptor file, FileChannel.MapMode mode, long fileOffset, long bytes)
      throws IOException {
    this.address = address;
    this.fileOffset = fileOffset;
    this.bytes = bytes;
    this.mode = mode;
    path = file.path;
    fileKey = file.fileKey;
    isOnMount = Directories.isOnMount(path);
    inode = isOnMount ? file.inode() : 0;
    OWN.put(address, this);
    // A load from the mapping cannot wait for deferred writes.
    Descriptor.stopDeferring(fileKey);
    if (mode == FileChannel.MapMode.READ_WRITE && FileCopies.exist()) {
      for (FileCopies.Copy other : FileCopies.of(fileKey)) {
        other.onFileChanged();
        if (other instanceof Mapping) {
          warnOfStores();
        }
      }
    }
  }

  /** Returns whether this JVM has mapped a file. */
  static boolean exists(Object fileKey) {
    return OWN.values().stream().anyMatch(mapping -> fileKey.equals(mapping.fileKey));
  }

  /** Returns whether this JVM can change a file through a mapping. */
  static boolean isWritable(Object fileKey) {
    for (Mapping mapping : OWN.values()) {
      if (mapping.mode == FileChannel.MapMode.READ_WRITE && fileKey.equals(mapping.fileKey)) {
        return true;
      }
    }
    return false;
  }

  private void warnOfStores() {
    if (!hasWarnedOfStores) {
      hasWarnedOfStores = true;
      Gateway.warn(
          path
              + " has a writable mapping, and other JVMs read from a copy that can miss further"
              + " stores to it; keep such a file on a SciFS mount");
    }
  }

  @Override
  public long localAddress() {
    if (owner.isHere()) {
      return address;
    }
    boolean isPrivate = mode == FileChannel.MapMode.PRIVATE;
    boolean isMappable =
        isOnMount && !isPrivate && Directories.isOnMount(path) && bytes <= Integer.MAX_VALUE;
    if (isMappable && remap()) {
      return Buffers.addressOf(remapped);
    }
    // A file on SciFS is copied only if it has lost its name.
    if (isOnMount && !isMappable
        || mode != FileChannel.MapMode.READ_ONLY
        || Job.rankOf(owner) < 0) {
      throw Stubs.refusal(
          "this mapping of "
              + path
              + " works only in the JVM that created it; map it READ_ONLY, or keep the file on a"
              + " SciFS mount, under the same path on all ranks, and map less than 2 GiB at once");
    }
    if (copyAddress == 0) {
      Lines.callStatic(owner, Mapping.class, "createCopy", this);
    }
    return copyAddress;
  }

  /** Returns false if the path no longer names the file. */
  private synchronized boolean remap() {
    if (remapped == null && copyAddress == 0) {
      boolean isReadOnly = mode == FileChannel.MapMode.READ_ONLY;
      Set<OpenOption> options = isReadOnly ? Set.of(READ) : Set.of(READ, WRITE);
      try (FileChannel channel = FileChannel.open(Path.of(path), options)) {
        if (Descriptors.of(channel).inode() == inode) {
          remapped = channel.map(mode, fileOffset, bytes);
        }
      } catch (NoSuchFileException deleted) {
        return false;
      } catch (IOException e) {
        throw Stubs.refusal("cannot map " + path + " again in " + Heap.jvmName() + ": " + e);
      }
    }
    return remapped != null;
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
      FileCopies.add(fileKey, Path.of(path), this);
      if (isWritable(fileKey)) {
        warnOfStores();
      }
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
    comparisons++;
    if (comparisons > QUIET_COMPARISONS && !hasWarned) {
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
