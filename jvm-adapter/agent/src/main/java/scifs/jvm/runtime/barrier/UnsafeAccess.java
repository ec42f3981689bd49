package scifs.jvm.runtime.barrier;

import jdk.internal.misc.Unsafe;
import jdk.internal.vm.annotation.ForceInline;
import scifs.jvm.runtime.heap.Pins;
import scifs.jvm.runtime.object.Jdk;
import scifs.jvm.runtime.object.Marks;
import scifs.jvm.runtime.object.SharedObject;
import scifs.jvm.runtime.type.Shape;

/**
 * Translates the object and offset of an {@code Unsafe} access. Reflection, method handles, var
 * handles, atomics and buffers all end up here.
 */
public final class UnsafeAccess {
  private UnsafeAccess() {}

  /** Returns false if an access is certainly local. Only this test is inlined into the caller. */
  @ForceInline
  public static boolean mayBeShared(Object base) {
    if (base instanceof SharedObject object) {
      return object.$scifs$address > 0;
    }
    return base instanceof Class || Marks.ofArray(base) < 0;
  }

  /** Returns the address in the shared heap, or zero if the access is local. */
  @ForceInline
  public static long locate(Object base, long offset) {
    if (base instanceof SharedObject object) {
      return object.$scifs$address <= 0 ? 0 : locateField(object, offset);
    } else if (base instanceof Class<?> owner) {
      return Marks.isActive() ? Statics.locate(owner, offset) : 0;
    }
    long mark = Marks.ofArray(base);
    if (mark >= 0) {
      return 0;
    }
    // A reference has 8 bytes in the shared heap, even if the JVM compresses its own.
    int scale = base instanceof Object[] ? 8 / Unsafe.ARRAY_OBJECT_INDEX_SCALE : 1;
    return Elements.data(base, mark) + (offset - Jdk.ARRAY_BASE) * scale;
  }

  /** Locates an access that is atomic or ordered, and so needs a strictly coherent page. */
  @ForceInline
  public static long locateStrict(Object base, long offset) {
    long address = locate(base, offset);
    // Fields are always on strict pages.
    if (address != 0 && !(base instanceof SharedObject)) {
      Pins.pin(address);
    }
    return address;
  }

  private static long locateField(SharedObject object, long offset) {
    return Shape.of(object.getClass()).layout().locate(object.$scifs$address, offset);
  }

  /** Returns the base for a bulk operation. */
  @ForceInline
  public static Object base(Object base, long offset) {
    return locate(base, offset) == 0 ? base : null;
  }

  /** Returns the offset that goes with {@link #base}. */
  @ForceInline
  public static long offset(Object base, long offset) {
    long address = locate(base, offset);
    return address == 0 ? offset : address;
  }
}
