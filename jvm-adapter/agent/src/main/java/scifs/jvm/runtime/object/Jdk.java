package scifs.jvm.runtime.object;

import static scifs.jvm.runtime.heap.Heap.U;

import java.lang.reflect.Modifier;
import jdk.internal.misc.Unsafe;
import jdk.internal.vm.annotation.ForceInline;

/** Bypasses constructors and access checks. It always uses the local fields of an object. */
public final class Jdk {
  /** The offset of a local array's first element. */
  public static final long ARRAY_BASE = 16;

  private Jdk() {}

  public static long offset(Class<?> owner, String field) {
    return Unsafe.getUnsafe().objectFieldOffset(owner, field);
  }

  /** Reads a reference field. For a static one, pass the class as the object. */
  public static Object get(Object object, Class<?> owner, String field) {
    return Unsafe.getUnsafe().getReferenceVolatile(object, offset(owner, field));
  }

  public static void set(Object object, Class<?> owner, String field, Object value) {
    Unsafe.getUnsafe().putReferenceVolatile(object, offset(owner, field), value);
  }

  public static void setInt(Object object, Class<?> owner, String field, int value) {
    Unsafe.getUnsafe().putIntVolatile(object, offset(owner, field), value);
  }

  public static void setLong(Object object, Class<?> owner, String field, long value) {
    Unsafe.getUnsafe().putLongVolatile(object, offset(owner, field), value);
  }

  /** Is much faster than {@code Class.isArray}, which is a native call until C2 has compiled it. */
  public static boolean isArray(Object object) {
    return !(object instanceof SharedObject) && lengthOf(object) >= 0;
  }

  /** Replaces {@code Array.getLength} for the same reason. Returns -1 if the object is no array. */
  public static int lengthOf(Object object) {
    if (object instanceof byte[] bytes) {
      return bytes.length;
    } else if (object instanceof int[] ints) {
      return ints.length;
    } else if (object instanceof Object[] references) {
      return references.length;
    } else if (object instanceof double[] doubles) {
      return doubles.length;
    } else if (object instanceof char[] chars) {
      return chars.length;
    } else if (object instanceof long[] longs) {
      return longs.length;
    } else if (object instanceof float[] floats) {
      return floats.length;
    } else if (object instanceof short[] shorts) {
      return shorts.length;
    }
    return object instanceof boolean[] booleans ? booleans.length : -1;
  }

  /** Creates an instance without running a constructor. */
  public static Object allocate(Class<?> type) {
    try {
      return U.allocateInstance(type);
    } catch (InstantiationException e) {
      throw new InstantiationError(type.getName());
    }
  }

  /** Gives a new mirror the state that a constructor has given to a template. */
  public static void copyFields(Object template, Object mirror, Class<?> owner) {
    for (java.lang.reflect.Field field : owner.getDeclaredFields()) {
      if (Modifier.isStatic(field.getModifiers())) {
        continue;
      }
      long offset = offset(owner, field.getName());
      Class<?> type = field.getType();
      if (type.isPrimitive()) {
        int bytes = 1 << sizeShift(type.descriptorString().charAt(0));
        for (int i = 0; i < bytes; i++) {
          U.putByte(mirror, offset + i, U.getByte(template, offset + i));
        }
      } else {
        U.putReference(mirror, offset, U.getReference(template, offset));
      }
    }
  }

  /**
   * Returns the binary logarithm of the size of the type whose descriptor starts with this letter.
   * A reference counts with the size that it has in the shared heap.
   */
  public static int sizeShift(char descriptor) {
    return switch (descriptor) {
      case 'Z', 'B' -> 0;
      case 'C', 'S' -> 1;
      case 'I', 'F' -> 2;
      default -> 3;
    };
  }

  /** Returns whether a module is part of the JDK, and so is present in every JVM. */
  public static boolean contains(Module module) {
    return module.getLayer() == ModuleLayer.boot()
        && (module.getName().startsWith("java.") || module.getName().startsWith("jdk."));
  }

  /** Returns the offset by which {@code Unsafe} knows an element of an array of references. */
  @ForceInline
  public static long elementOffset(int index) {
    return ARRAY_BASE + (long) index * Unsafe.ARRAY_OBJECT_INDEX_SCALE;
  }
}
