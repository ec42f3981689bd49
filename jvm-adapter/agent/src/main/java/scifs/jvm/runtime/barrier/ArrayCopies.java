package scifs.jvm.runtime.barrier;

import static scifs.jvm.runtime.heap.Heap.U;

import java.lang.ref.Reference;
import java.lang.reflect.Array;
import jdk.internal.vm.annotation.DontInline;
import jdk.internal.vm.annotation.ForceInline;
import scifs.jvm.patch.FilterArgument;
import scifs.jvm.patch.Intercept;
import scifs.jvm.patch.Redirect;
import scifs.jvm.runtime.Native;
import scifs.jvm.runtime.heap.Lane;
import scifs.jvm.runtime.mirror.Roots;
import scifs.jvm.runtime.object.Jdk;
import scifs.jvm.runtime.object.Marks;
import scifs.jvm.runtime.type.Shape;

/** Copies and clones arrays of which at least one is shared. */
public final class ArrayCopies {
  /** Copies of more references than this stay in the shared heap, and so need no mirrors. */
  private static final int MIRRORED_LENGTH_MAX = 4096;

  /** A smaller copy does not repay a request, and the daemon's readahead serves a larger one. */
  private static final long PREFETCH_BYTES_MIN = 256 << 10;

  private static final long PREFETCH_BYTES_MAX = 4 << 20;

  private ArrayCopies() {}

  /** The sources of recent copies. Requesting pages that are present would triple a copy's time. */
  private static final class Prefetched {
    private static final long[] SOURCES = new long[1024];

    static void ensure(long source, long bytes) {
      int index = Marks.mix(source) % SOURCES.length;
      if (SOURCES[index] != source) {
        SOURCES[index] = source;
        Native.prefetch(source, bytes);
      }
    }
  }

  /** Clones a shared array. */
  public static Object copyOf(Object array) {
    int length = Elements.getLength(array);
    boolean staysShared = length > MIRRORED_LENGTH_MAX && array instanceof Object[];
    Object copy = NewArrays.create(length, array.getClass(), staysShared);
    copy(array, 0, copy, 0, length);
    return copy;
  }

  /** Returns a copy of a part of an array in the JVM's heap. */
  public static Object localCopy(Object array, int offset, int length) {
    Object copy = Array.newInstance(array.getClass().getComponentType(), length);
    copy(array, offset, copy, 0, length);
    return copy;
  }

  /** Copies the arguments of a reflective call, whose generated code is not rewritten. */
  @FilterArgument({
    "java/lang/reflect/Method.invoke",
    "java/lang/reflect/Constructor.newInstanceWithCaller"
  })
  public static Object[] localArguments(Object[] arguments) {
    if (Marks.ofArray(arguments) >= 0) {
      return arguments;
    }
    return (Object[]) localCopy(arguments, 0, Elements.length(arguments));
  }

  public static boolean isLargeAndShared(Object[] array, int newLength) {
    return newLength > MIRRORED_LENGTH_MAX && Marks.ofArray(array) < 0;
  }

  /** Grows a shared list without creating a mirror for each element. */
  @Intercept(
      value = "java/util/Arrays.copyOf([Ljava/lang/Object;ILjava/lang/Class;)",
      when = "isLargeAndShared")
  public static Object[] resize(Object[] array, int newLength, Class<?> type) {
    Object[] copy = (Object[]) NewArrays.createShared(newLength, type);
    copy(array, 0, copy, 0, Math.min(Elements.length(array), newLength));
    return copy;
  }

  @ForceInline
  @Redirect("java/lang/System.arraycopy")
  public static void copy(Object from, int fromIndex, Object to, int toIndex, int count) {
    if ((Marks.ofArray(from) | Marks.ofArray(to)) >= 0) {
      System.arraycopy(from, fromIndex, to, toIndex, count);
    } else {
      copyShared(from, fromIndex, to, toIndex, count);
    }
  }

  @DontInline
  private static void copyShared(Object from, int fromIndex, Object to, int toIndex, int count) {
    checkTypes(from, to);
    checkRange("source", from, fromIndex, count);
    checkRange("destination", to, toIndex, count);
    long fromMark = Marks.ofArray(from);
    long toMark = Marks.ofArray(to);
    boolean isFromShared = fromMark < 0;
    boolean isToShared = toMark < 0;
    int shift = Shape.of(from.getClass()).elementShift;
    long source = position(from, fromMark, fromIndex, shift);
    long target = position(to, toMark, toIndex, shift);
    long bytes = (long) count << shift;
    if (isFromShared && bytes >= PREFETCH_BYTES_MIN && bytes <= PREFETCH_BYTES_MAX) {
      Prefetched.ensure(source, bytes);
    }
    if (!(from instanceof Object[] references)) {
      U.copyMemory(isFromShared ? null : from, source, isToShared ? null : to, target, bytes);
    } else if (isFromShared && isToShared && to.getClass().isInstance(from)) {
      copyAddresses(source, target, bytes);
    } else {
      // Each element needs a mirror, a promotion or a check of its type.
      for (int i = 0; i < count; i++) {
        Elements.store((Object[]) to, toIndex + i, Elements.get(references, fromIndex + i));
      }
    }
    Reference.reachabilityFence(from);
    Reference.reachabilityFence(to);
  }

  /** Returns the address of an element of a shared array, or its offset in a local one. */
  private static long position(Object array, long mark, int index, int shift) {
    long start = mark < 0 ? Elements.data(array, mark) : Jdk.ARRAY_BASE;
    return start + ((long) index << shift);
  }

  private static void copyAddresses(long source, long target, long bytes) {
    Lane lane = Lane.current();
    synchronized (lane) {
      // The ranges may overlap.
      boolean isForward = target <= source;
      for (long done = 0; done < bytes; done += 8) {
        long offset = isForward ? done : bytes - 8 - done;
        long address = U.getLong(source + offset);
        Roots.log(lane, address);
        U.putLong(target + offset, address);
      }
    }
  }

  private static void checkTypes(Object from, Object to) {
    boolean haveSameArrayType =
        from != null && to != null && from.getClass() == to.getClass() && from.getClass().isArray();
    if (!haveSameArrayType) {
      // An empty copy makes the JVM check the types, and throw its own exception.
      System.arraycopy(from, 0, to, 0, 0);
    }
  }

  /** Uses the messages of HotSpot. */
  private static void checkRange(String role, Object array, int index, int count) {
    int length = Elements.getLength(array);
    if (index >= 0 && count >= 0 && count <= length - index) {
      return;
    }
    Class<?> component = array.getClass().getComponentType();
    String type = component.isPrimitive() ? component.getName() : "object array";
    String bounds = " out of bounds for " + type + "[" + length + "]";
    String problem;
    if (index < 0) {
      problem = role + " index " + index + bounds;
    } else if (count < 0) {
      problem = "length " + count + " is negative";
    } else {
      problem = "last " + role + " index " + ((long) index + count) + bounds;
    }
    throw new ArrayIndexOutOfBoundsException("arraycopy: " + problem);
  }
}
