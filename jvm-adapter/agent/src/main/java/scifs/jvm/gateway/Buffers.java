package scifs.jvm.gateway;

import java.io.IOException;
import java.nio.Buffer;
import java.nio.ByteBuffer;
import java.nio.channels.FileChannel;
import scifs.jvm.job.Job;
import scifs.jvm.job.Node;
import scifs.jvm.patch.Bridge;
import scifs.jvm.patch.Intercept;
import scifs.jvm.patch.OnEntry;
import scifs.jvm.patch.OnReturn;
import scifs.jvm.patch.Redirect;
import scifs.jvm.rewrite.Names;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.heap.ServiceThread;
import scifs.jvm.runtime.object.Jdk;
import scifs.jvm.runtime.symbol.Stubs;
import scifs.jvm.runtime.type.ClassKeys;
import scifs.jvm.runtime.type.Customization;

/**
 * Makes direct buffers and memory segments work in every JVM. Each has a {@link Region}, from which
 * a mirror computes its own address. The program's direct buffers are in the shared heap.
 */
public final class Buffers {
  private static final String SEGMENT = "jdk/internal/foreign/NativeMemorySegmentImpl";
  private static final String RESIZE =
      "jdk/internal/foreign/AbstractMemorySegmentImpl.reinterpretInternal since 22";

  /** A larger view is more likely to be memory that keeps changing. */
  private static final int NATIVE_COPY_BYTES_MAX = 16 << 20;

  /** Replaces the region of a shared object, whose address may differ between JVMs. */
  private static final class Place {
    final Region region;
    final long offset;

    Place(Region region, long offset) {
      this.region = region;
      this.offset = offset;
    }
  }

  /** Memory from native code or from an arena. */
  private static final class PrivateRegion implements Region {
    private final Node owner = Job.here();
    private final String ownerName = Heap.jvmName();
    private final long address;

    PrivateRegion(long address) {
      this.address = address;
    }

    @Override
    public long localAddress() {
      if (owner.isHere()) {
        return address;
      }
      throw Stubs.refusal(
          "memory from an arena or from native code works only in "
              + ownerName
              + "; allocate it with ByteBuffer.allocateDirect, or in the thread that uses it");
    }
  }

  /** An empty segment, which any JVM may keep and pass on, but only its owner may enlarge. */
  private static final class Pointer implements Region {
    final Node owner = Job.here();
    final String ownerName = Heap.jvmName();
    private final long address;

    Pointer(long address) {
      this.address = address;
    }

    @Override
    public long localAddress() {
      return address;
    }
  }

  /** The fields of buffers or of segments. */
  private static final class Fields extends Customization {
    static final Fields OF_BUFFER =
        new Fields(ClassKeys.resolve("sun.nio.ch.DirectBuffer"), Buffer.class, "address");

    /** Null on a JDK whose segments are not part of {@code java.base}. */
    static final Fields OF_SEGMENT = ofSegments();

    final Class<?> declaring;
    final long region;
    final long address;

    Fields(Class<?> base, Class<?> declaring, String addressField) {
      super(base);
      this.declaring = declaring;
      region = Jdk.offset(declaring, Names.REGION);
      address = Jdk.offset(declaring, addressField);
    }

    private static Fields ofSegments() {
      Class<?> type = Class.forName(Object.class.getModule(), SEGMENT.replace('/', '.'));
      return type == null ? null : new Fields(type, type, "min");
    }

    static Fields of(Object object) {
      return object instanceof Buffer ? OF_BUFFER : OF_SEGMENT;
    }

    @Override
    public void beforePromotion(Object object) {
      long start = Heap.U.getLong(object, address);
      Region found = regionOf(object);
      if (found == null && !isEmpty(object)) {
        found = new PrivateRegion(start);
      } else if (found == null && !(object instanceof Buffer)) {
        found = new Pointer(start);
      }
      if (found != null) {
        Heap.U.putReference(object, region, new Place(found, start - found.localAddress()));
      }
    }

    @Override
    public void afterMaterialization(Object mirror) {
      if (Heap.U.getReference(mirror, region) instanceof Place place) {
        Heap.U.putLong(mirror, address, place.region.localAddress() + place.offset);
      }
    }

    /** An empty segment is just a pointer, which may be passed to native code in its JVM. */
    private static boolean isEmpty(Object object) {
      if (object instanceof Buffer buffer) {
        return buffer.capacity() == 0;
      }
      Class<?> base = ClassKeys.resolve("jdk.internal.foreign.AbstractMemorySegmentImpl");
      return Heap.U.getLong(object, Jdk.offset(base, "length")) == 0;
    }
  }

  private Buffers() {}

  static void install() {
    Fields.OF_BUFFER.install();
    if (Fields.OF_SEGMENT != null) {
      Fields.OF_SEGMENT.install();
    }
  }

  /** Returns null for memory of which nothing is known. */
  private static Region regionOf(Object object) {
    Object own = Heap.U.getReference(object, Fields.of(object).region);
    if (own != null || !(object instanceof Buffer view)) {
      return own instanceof Place place ? place.region : (Region) own;
    }
    if (attachmentOf(view) instanceof Buffer original) {
      return regionOf(original);
    }
    Object segment = Heap.U.getReference(view, Jdk.offset(Buffer.class, "segment"));
    return segment == null || Fields.OF_SEGMENT == null ? null : regionOf(segment);
  }

  /** Returns the buffer of which a direct buffer is a view, or null. */
  private static Object attachmentOf(Buffer view) {
    // The class of a read-only buffer extends that of a writable one, which declares the field.
    Class<?> declaring = view.isReadOnly() ? view.getClass().getSuperclass() : view.getClass();
    return Heap.U.getReference(view, Jdk.offset(declaring, "att"));
  }

  static long addressOf(Object bufferOrSegment) {
    return Heap.U.getLong(bufferOrSegment, Fields.of(bufferOrSegment).address);
  }

  static ByteBuffer wrap(Region region, long address, int length) {
    ByteBuffer buffer = newDirectBuffer(address, length, null, null);
    Heap.U.putReference(buffer, Fields.OF_BUFFER.region, region);
    return buffer;
  }

  @Bridge("java/nio/DirectByteBuffer.<init>(JILjava/lang/Object;L")
  private static native ByteBuffer newDirectBuffer(
      long address, int length, Object attachment, Object segment);

  /** Even the buffers of a single JVM are of use to others if its heap outlives it. */
  private static boolean areInHeap() {
    return Gateway.isActive() || (Job.isActive() && Job.hasLastingHeap());
  }

  /** The JDK's own buffers are mostly for system calls, and stay in their JVM. */
  @Redirect(value = "java/nio/ByteBuffer.allocateDirect", applicationOnly = true)
  public static ByteBuffer allocateDirect(int capacity) {
    if (!areInHeap() || capacity <= 0) {
      return ByteBuffer.allocateDirect(capacity);
    }
    return new Memory(capacity).view(0, capacity);
  }

  /**
   * Native methods often return a string or a record as a view of their own memory. A caller in
   * another JVM gets a copy, which is read-only because a write would be lost.
   */
  static Object copyIfNative(Object result) {
    if (!(result instanceof ByteBuffer view)
        || !view.isDirect()
        || regionOf(view) != null
        || view.capacity() > NATIVE_COPY_BYTES_MAX) {
      return result;
    }
    ByteBuffer copy = new Memory(view.capacity()).view(0, view.capacity());
    copy.put(0, view.duplicate().clear(), 0, view.capacity());
    return copy.limit(view.limit())
        .position(view.position())
        .asReadOnlyBuffer()
        .order(view.order());
  }

  /** A system call of an ordinary user fails on a page of the heap that is on another node. */
  public static boolean isUsableByKernel(Object buffer) {
    if (!((Buffer) buffer).isDirect()) {
      return false;
    }
    return !areInHeap() || !Heap.contains(addressOf(buffer));
  }

  @OnReturn("sun/nio/ch/FileChannelImpl.map")
  public static Object afterMapping(
      Object mapped, Object channel, FileChannel.MapMode mode, long offset, long bytes)
      throws IOException {
    if (Gateway.isActive() && bytes > 0 && addressOf(mapped) != 0) {
      Mapping mapping =
          new Mapping(addressOf(mapped), Descriptors.of(channel), mode, offset, bytes);
      Heap.U.putReference(mapped, Fields.of(mapped).region, mapping);
    }
    return mapped;
  }

  @OnEntry("sun/nio/ch/FileChannelImpl$Unmapper.unmap")
  public static void beforeUnmapping(Object unmapper) {
    if (Gateway.isActive()) {
      Class<?> type = unmapper.getClass().getSuperclass();
      long page = Heap.U.getLong(unmapper, Jdk.offset(type, "address"));
      Mapping.beforeUnmapping(page + Heap.U.getInt(unmapper, Jdk.offset(type, "pagePosition")));
    }
  }

  @OnReturn({SEGMENT + ".dup", "jdk/internal/foreign/MappedMemorySegmentImpl.dup"})
  public static Object afterSlicing(Object slice, Object segment) {
    if (Fields.OF_SEGMENT != null) {
      long field = Fields.OF_SEGMENT.region;
      Heap.U.putReference(slice, field, Heap.U.getReference(segment, field));
    }
    return slice;
  }

  @OnReturn("jdk/internal/foreign/AbstractMemorySegmentImpl.ofBuffer")
  public static Object afterViewing(Object segment, Buffer buffer) {
    if (Fields.OF_SEGMENT != null && buffer.isDirect()) {
      Heap.U.putReference(segment, Fields.OF_SEGMENT.region, regionOf(buffer));
    }
    return segment;
  }

  /** Giving a pointer a size is how a program follows it. */
  @OnEntry(RESIZE)
  public static void beforeResizing(Object segment, Class<?> caller, long bytes) {
    // The JDK itself refuses to resize a segment in the Java heap.
    if (!Gateway.isActive() || bytes == 0 || !Fields.OF_SEGMENT.declaring.isInstance(segment)) {
      return;
    }
    Region region = regionOf(segment);
    long address = addressOf(segment);
    if (region instanceof Pointer pointer && !pointer.owner.isHere() && !Heap.contains(address)) {
      throw Stubs.refusal(
          "this pointer is valid only in "
              + pointer.ownerName
              + "; keep the threads that follow it there with --place");
    }
    if (region == null || region instanceof Pointer) {
      Pointers.check(null, address);
    }
  }

  /** A pointer that has only got another scope still belongs to its owner. */
  @OnReturn(RESIZE)
  public static Object afterResizing(Object resized, Object segment) {
    return Fields.isEmpty(resized) ? afterSlicing(resized, segment) : resized;
  }

  public static boolean isProxy() {
    return Thread.currentThread() instanceof ServiceThread;
  }

  /** A proxy maps a file into an arena that is confined to its caller. */
  @Intercept(
      value = "jdk/internal/foreign/MemorySessionImpl.checkValidState( since 19",
      when = "isProxy")
  public static void trustCaller() {}
}
