package scifs.jvm.gateway;

import java.nio.ByteBuffer;
import java.util.Objects;
import scifs.jvm.runtime.Native;
import scifs.jvm.runtime.heap.Header;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.mirror.Mirrors;
import scifs.jvm.runtime.mirror.Pressure;
import scifs.jvm.runtime.object.SharedObject;
import scifs.jvm.runtime.type.Allocator;

/** Raw, strictly coherent memory in the shared heap. It has the same address in every JVM. */
final class Memory implements Region {
  /** A request for pages costs about as much as this many bytes of page faults. */
  private static final long PREFETCH_BYTES_MIN = 3L * Heap.PAGE_BYTES;

  private static final int CACHE_LINE_BYTES = 64;

  final long address;
  final long bytes;

  /** The mirror that keeps the memory from being collected. */
  private final Object block;

  /** Allocates zeroed memory. If it has at least a page, it starts on a page of its own. */
  Memory(long bytes) {
    long alignment = bytes >= Heap.PAGE_BYTES ? Heap.PAGE_BYTES : CACHE_LINE_BYTES;
    SharedObject mirror = new SharedObject();
    Pressure.relieve();
    long start = Heap.retrying(() -> allocate(mirror, bytes + alignment)) + Header.BYTES;
    this.address = (start + alignment - 1) & -alignment;
    this.bytes = bytes;
    this.block = mirror;
  }

  private static long allocate(SharedObject mirror, long bytes) {
    long address = Allocator.memory(bytes);
    Mirrors.add(address, mirror);
    mirror.$scifs$address = address;
    return address;
  }

  @Override
  public long localAddress() {
    return address;
  }

  /** Returns a new buffer for a part of the memory, which it keeps alive. */
  ByteBuffer view(long offset, int length) {
    Objects.checkFromIndexSize(offset, length, bytes);
    return Buffers.wrap(this, address + offset, length);
  }

  /** Fetches a range in one request, which is much faster than a fault for each page. */
  void prepareToRead(long offset, long length) {
    if (length >= PREFETCH_BYTES_MIN) {
      Native.prefetch(address + offset, length);
    }
  }

  void prepareToWrite(long offset, long length) {
    if (length >= PREFETCH_BYTES_MIN) {
      Native.prefetchForWriting(address + offset, length);
    }
  }
}
