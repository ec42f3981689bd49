package scifs.jvm.runtime.barrier;

import static scifs.jvm.runtime.heap.Heap.U;

import java.io.File;
import jdk.internal.access.SharedSecrets;
import jdk.internal.util.StaticProperty;
import scifs.jvm.patch.OnEntry;
import scifs.jvm.rewrite.Names;
import scifs.jvm.runtime.Native;
import scifs.jvm.runtime.heap.Bits;
import scifs.jvm.runtime.heap.Header;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.heap.ServiceThread;
import scifs.jvm.runtime.mirror.Changes;
import scifs.jvm.runtime.mirror.Exports;
import scifs.jvm.runtime.mirror.Referents;
import scifs.jvm.runtime.mirror.Update;
import scifs.jvm.runtime.monitor.Epochs;
import scifs.jvm.runtime.object.Addresses;
import scifs.jvm.runtime.object.Jdk;
import scifs.jvm.runtime.object.Marks;
import scifs.jvm.runtime.object.SharedObject;
import scifs.jvm.runtime.type.Field;
import scifs.jvm.runtime.type.Shape;

/**
 * Gives the native code of the application and of Java2D the barriers that bytecode has. The hooks
 * of the JNI functions, in {@code native/src/hooks}, call the methods without a modifier by their
 * names. They give a field as {@code Unsafe} does, and a primitive value as its bits and the binary
 * logarithm of its size.
 */
public final class NativeAccess {
  /** Any length will do that the memory before a copy of the array is unlikely to have. */
  private static final int PROBE_LENGTH = 77;

  private static volatile boolean isHooked;
  private static volatile boolean hasWarned;

  private NativeAccess() {}

  /** Precedes {@code JNI_OnLoad}. A program without a native library never gets the hooks. */
  @OnEntry("java/lang/ClassLoader.loadLibrary(Ljava/lang/Class;")
  public static void beforeLoading(Class<?> caller) {
    if (isOfApplication(caller)) {
      hook();
    }
  }

  /** Every part of Java2D loads this library first. */
  @OnEntry("java/lang/ClassLoader.loadLibrary(Ljava/lang/Class;Ljava/lang/String;)")
  public static void beforeLoadingJava2d(Class<?> caller, String name) {
    if (Marks.isActive() && name.equals("awt")) {
      hook();
    }
  }

  /**
   * The hooks leave most of the JDK's own libraries alone, and know them only by their directory.
   */
  @OnEntry("java/lang/ClassLoader.loadLibrary(Ljava/lang/Class;Ljava/lang/String;)")
  public static void beforeSearching(Class<?> caller, String name) {
    // Programs that draw natively load the JDK's libraries for AWT themselves.
    if (isOfApplication(caller) && !name.endsWith("awt")) {
      warnIfInJdk(new File(jdkDirectory(), System.mapLibraryName(name)));
    }
  }

  @OnEntry("java/lang/ClassLoader.loadLibrary(Ljava/lang/Class;Ljava/io/File;)")
  public static void beforeOpening(Class<?> caller, File library) {
    if (isOfApplication(caller) && jdkDirectory().equals(library.getParentFile())) {
      warnIfInJdk(library);
    }
  }

  private static boolean isOfApplication(Class<?> caller) {
    return Marks.isActive() && (caller == null || !Jdk.contains(caller.getModule()));
  }

  private static File jdkDirectory() {
    return new File(StaticProperty.javaHome(), "lib");
  }

  private static void warnIfInJdk(File library) {
    if (library.exists()) {
      Native.warn(
          "scifs: "
              + library
              + " counts as a part of the JDK, and may see wrong values in shared objects; if it"
              + " is your own, move it to a directory in -Djava.library.path");
    }
  }

  /** Rewrites a class of JNI's {@code DefineClass}. Its exceptions reach the native code. */
  static Class<?> defineClass(ClassLoader loader, String name, long address, int length) {
    byte[] bytes = new byte[length];
    U.copyMemory(null, address, bytes, Jdk.ARRAY_BASE, length);
    String binaryName = name == null ? null : name.replace('/', '.');
    return SharedSecrets.getJavaLangAccess().defineClass(loader, binaryName, bytes, null, null);
  }

  /** Precedes each call of one of the application's native methods. */
  public static void beforeCall() {
    // The method may be in the library of an agent, which no class loader has loaded.
    if (!isHooked && Marks.isActive()) {
      hook();
    }
    // A store to a volatile field is a release, but only those to shared objects reach this class.
    Epochs.poll();
  }

  /** Follows each such call. Libraries report only "Bad address", or retry forever. */
  public static void afterCall() {
    if (Native.finishCall() && !hasWarned) {
      hasWarned = true;
      System.err.println(
          "scifs: a system call in native code failed with EFAULT, probably because this user's"
              + " system calls cannot fetch the pages of a direct buffer or a large array; set"
              + " SCIFS_USER_MODE_ONLY=0, or give the user access to /dev/userfaultfd");
    }
  }

  private static synchronized void hook() {
    if (isHooked) {
      return;
    }
    isHooked =
        Native.hookJni(
            NativeAccess.class,
            SharedObject.class,
            Jdk.offset(SharedObject.class, Names.ADDRESS),
            Marks.HAS_ADDRESS,
            Marks.dataBits(),
            Header.LENGTH_DISTANCE,
            new int[PROBE_LENGTH]);
    if (!isHooked) {
      throw Heap.fail(
          "this JVM's JNI functions cannot be adapted to shared objects; use a release build of"
              + " HotSpot, without -Xcheck:jni");
    }
  }

  static long get(Object base, long offset, int shift) {
    return isResident(base, offset)
        ? UnsafeAccess.getVolatile(base, offset, shift)
        : Bits.get(base, offset, shift);
  }

  static Object getReference(Object base, long offset) {
    return isResident(base, offset)
        ? UnsafeAccess.getReferenceVolatile(U, base, offset)
        : UnsafeAccess.getReference(U, base, offset);
  }

  static void put(Object base, long offset, int shift, long bits) {
    if (UnsafeAccess.beginStore(base)) {
      Bits.put(base, offset, shift, bits);
      Epochs.close();
    } else if (isResident(base, offset)) {
      UnsafeAccess.update(base, offset, 0, bits, shift, Update.SET);
    } else {
      Bits.put(base, offset, shift, bits);
      UnsafeAccess.afterStore(base, offset, 1L << shift);
    }
  }

  static void putReference(Object base, long offset, Object value) {
    if (UnsafeAccess.beginStore(base)) {
      U.putReference(base, offset, value);
      Epochs.close();
    } else if (isResident(base, offset)) {
      UnsafeAccess.putReferenceVolatile(U, base, offset, value);
    } else {
      UnsafeAccess.putReference(U, base, offset, value);
    }
  }

  /** Returns whether only the heap has a field. Ends the job if only another JVM has it. */
  private static boolean isResident(Object base, long offset) {
    Shape shape = Shape.of(base.getClass());
    if (base instanceof SharedObject && isOnlyInOwner(shape, offset) && !Exports.isOwn(base)) {
      throw Heap.fail(
          "native code has used a field of a "
              + shape.type.getName()
              + " that belongs to another JVM; create the object in the JVM that runs the native"
              + " code, which is rank 0 unless you pass --native-everywhere");
    }
    return UnsafeAccess.locate(base, offset) != 0;
  }

  private static boolean isOnlyInOwner(Shape shape, long offset) {
    Field[] shared = shape.layout().fields;
    if (!shape.isBound || shape.link == null) {
      return false;
    }
    for (Field field : shared) {
      if (field.localOffset == offset) {
        return false;
      }
    }
    return true;
  }

  /** Returns the offset of a static field if it is shared, or else -1. */
  static long staticOffset(Class<?> owner, String name) {
    if (Shape.of(owner).constant(Names.STATIC_LAYOUT) == null) {
      return -1;
    }
    long offset = Jdk.offset(owner, name);
    return Shape.layoutOf(Statics.mirror(null, owner)).fieldAtLocal(offset) == null ? -1 : offset;
  }

  static Object getElement(Object[] array, int index) {
    return References.get(array, index);
  }

  /** Repeats the JVM's own store with its barrier, unless the JVM has refused the value's type. */
  static void putElement(Object[] array, int index, Object value) {
    if (value == null || array.getClass().getComponentType().isInstance(value)) {
      References.put(array, index, value);
    }
  }

  /** Follows stores to a shared array of primitive values. The range may exceed the array. */
  static void afterStores(Object array, int start, int count) {
    int shift = Shape.of(array.getClass()).elementShift;
    Changes.afterStores(array, (long) start << shift, (long) count << shift);
  }

  /** Native code gets the ID of this method if it asks for that of {@code System.arraycopy}. */
  static void arraycopy(Object from, int fromIndex, Object to, int toIndex, int count) {
    ArrayCopies.copy(from, fromIndex, to, toIndex, count);
  }

  /** Returns the address of the elements of a paged array. */
  static long data(Object array) {
    return Elements.data(array, Marks.ofArray(array));
  }

  /** Uses the messages of HotSpot. */
  static Throwable outOfBounds(int start, int count, int length) {
    long end = (long) start + count;
    return new ArrayIndexOutOfBoundsException(
        count < 0
            ? "Length " + count + " is negative"
            : "Array region " + start + ".." + end + " out of bounds for length " + length);
  }

  static void enter(Object object) {
    NativeMonitors.enter(object);
  }

  static boolean exit(Object object) {
    return NativeMonitors.exit(object);
  }

  /** Keeps the JVM from clearing a weak global reference while other JVMs use its object. */
  static void observe(Object object) {
    Referents.markIfLocal(object);
    if (object != null && Addresses.find(object) != 0) {
      Referents.retain(object);
    }
  }

  static void fail(Throwable cause) {
    throw ServiceThread.fail("native code cannot use a shared object", cause);
  }
}
