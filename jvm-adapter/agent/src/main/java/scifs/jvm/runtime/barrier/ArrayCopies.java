package scifs.jvm.runtime.barrier;

import static scifs.jvm.runtime.heap.Heap.U;

import java.lang.ref.Reference;
import java.lang.reflect.Array;
import jdk.internal.vm.annotation.DontInline;
import scifs.jvm.patch.FilterArgument;
import scifs.jvm.patch.Intercept;
import scifs.jvm.patch.Redirect;
import scifs.jvm.runtime.CalledByC1;
import scifs.jvm.runtime.Native;
import scifs.jvm.runtime.mirror.Changes;
import scifs.jvm.runtime.mirror.Materializer;
import scifs.jvm.runtime.mirror.Pressure;
import scifs.jvm.runtime.mirror.Promotion;
import scifs.jvm.runtime.object.Jdk;
import scifs.jvm.runtime.object.Marks;
import scifs.jvm.runtime.type.Shape;

/** Copies and clones arrays of which at least one is shared. */
public final class ArrayCopies {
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
    if (array instanceof Object[] references && isLargeAndShared(references, length)) {
      return resize(references, length, array.getClass());
    }
    return localCopy(array, 0, length);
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
    return (Object[]) localCopy(arguments, 0, arguments.length);
  }

  /** Returns whether a copy must be shared too, so that unresolved references can stay so. */
  public static boolean isLargeAndShared(Object[] array, int newLength) {
    // Each element may be an array that is just too small to be paged.
    return Marks.ofArray(array) < 0
        && Pressure.areTooManyToLoad(newLength, Materializer.PAGED_BYTES_MIN);
  }

  /** Grows a shared list without loading its elements, which may not fit the JVM's heap. */
  @Intercept(
      value = "java/util/Arrays.copyOf([Ljava/lang/Object;ILjava/lang/Class;)",
      when = "isLargeAndShared")
  public static Object[] resize(Object[] array, int newLength, Class<?> type) {
    Object[] copy = (Object[]) Array.newInstance(type.getComponentType(), newLength);
    Promotion.share(copy);
    copy(array, 0, copy, 0, Math.min(array.length, newLength));
    return copy;
  }

  @CalledByC1
  @Redirect("java/lang/System.arraycopy")
  public static void copy(Object from, int fromIndex, Object to, int toIndex, int count) {
    if ((Marks.ofArray(from) | Marks.ofArray(to)) >= 0) {
      System.arraycopy(from, fromIndex, to, toIndex, count);
      Elements.afterNativeStores(to);
    } else {
      copyShared(from, fromIndex, to, toIndex, count);
    }
  }

  @DontInline
  private static void copyShared(Object from, int fromIndex, Object to, int toIndex, int count) {
    checkTypes(from, to);
    checkRange("source", from, fromIndex, count);
    checkRange("destination", to, toIndex, count);
    if (from instanceof Object[] references) {
      copyReferences(references, fromIndex, (Object[]) to, toIndex, count);
      return;
    }
    boolean isFromPaged = Elements.isPaged(from);
    boolean isToPaged = Elements.isPaged(to);
    int shift = Shape.of(from.getClass()).elementShift;
    long source = position(from, isFromPaged, fromIndex, shift);
    long target = position(to, isToPaged, toIndex, shift);
    long bytes = (long) count << shift;
    if (isFromPaged && bytes >= PREFETCH_BYTES_MIN && bytes <= PREFETCH_BYTES_MAX) {
      Prefetched.ensure(source, bytes);
    }
    if (isFromPaged || isToPaged) {
      U.copyMemory(isFromPaged ? null : from, source, isToPaged ? null : to, target, bytes);
    } else {
      System.arraycopy(from, fromIndex, to, toIndex, count);
    }
    if (Marks.ofArray(to) < 0) {
      Changes.afterStores(to, (long) toIndex << shift, bytes);
    }
    Reference.reachabilityFence(from);
    Reference.reachabilityFence(to);
  }

  /** Returns the address of an element of a paged array, or its offset in any other. */
  private static long position(Object array, boolean isPaged, int index, int shift) {
    long start = isPaged ? Elements.data(array, Marks.ofArray(array)) : Jdk.ARRAY_BASE;
    return start + ((long) index << shift);
  }

  private static void copyReferences(
      Object[] from, int fromIndex, Object[] to, int toIndex, int count) {
    boolean mayStayUnresolved =
        Marks.ofArray(from) < 0 && Marks.ofArray(to) < 0 && to.getClass().isInstance(from);
    // The ranges may overlap.
    boolean isForward = from != to || toIndex <= fromIndex;
    for (int done = 0; done < count; done++) {
      int i = isForward ? done : count - 1 - done;
      if (mayStayUnresolved
          && from[fromIndex + i] == null
          && References.slotAt(to, toIndex + i)
              .copyUnresolvedFrom(References.slotAt(from, fromIndex + i))) {
        continue;
      }
      References.put(to, toIndex + i, References.get(from, fromIndex + i));
    }
  }

  private static void checkTypes(Object from, Object to) {
    boolean haveSameArrayType =
        from != null && to != null && from.getClass() == to.getClass() && Jdk.isArray(from);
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
