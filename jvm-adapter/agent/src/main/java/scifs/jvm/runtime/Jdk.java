package scifs.jvm.runtime;

import java.lang.reflect.Modifier;
import jdk.internal.misc.Unsafe;
import jdk.internal.vm.annotation.ForceInline;
import jdk.internal.vm.annotation.Stable;
import scifs.jvm.rewrite.Names;

/** Accesses private and injected fields of the JDK's classes, always in the local object. */
public final class Jdk {
  @Stable private static long threadState;
  @Stable private static long threadContext;
  @Stable private static long threadInterrupted;

  private Jdk() {}

  static void initialize() {
    threadContext = offset(Thread.class, Names.THREAD_CONTEXT);
    threadInterrupted = offset(Thread.class, "interrupted");
    threadState = offset(Thread.class, Names.THREAD_STATE);
  }

  static long offset(Class<?> owner, String field) {
    return Unsafe.getUnsafe().objectFieldOffset(owner, field);
  }

  /** Reads a reference field. For a static one, pass the class as the object. */
  public static Object get(Object object, Class<?> owner, String field) {
    return Unsafe.getUnsafe().getReferenceVolatile(object, offset(owner, field));
  }

  public static void set(Object object, Class<?> owner, String field, Object value) {
    Unsafe.getUnsafe().putReferenceVolatile(object, offset(owner, field), value);
  }

  public static void setLong(Object object, Class<?> owner, String field, long value) {
    Unsafe.getUnsafe().putLongVolatile(object, offset(owner, field), value);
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
        for (int i = 0; i < 1 << Field.shift(type.descriptorString().charAt(0)); i++) {
          Heap.U.putByte(mirror, offset + i, Heap.U.getByte(template, offset + i));
        }
      } else {
        Heap.U.putReference(mirror, offset, Heap.U.getReference(template, offset));
      }
    }
  }

  /** Returns the shared state of a thread, or null if it has not been shared. */
  @ForceInline
  public static Object stateOf(Thread thread) {
    return threadState == 0 ? null : Heap.U.getReferenceVolatile(thread, threadState);
  }

  public static void setState(Thread thread, Object state) {
    Heap.U.putReferenceVolatile(thread, threadState, state);
  }

  @ForceInline
  static ThreadContext contextOf(Thread thread) {
    return threadContext == 0
        ? null
        : (ThreadContext) Heap.U.getReferenceVolatile(thread, threadContext);
  }

  static void setContextIfAbsent(Thread thread, ThreadContext context) {
    Heap.U.compareAndSetReference(thread, threadContext, null, context);
  }

  public static void setInterrupted(Thread thread, boolean isInterrupted) {
    Heap.U.putBooleanVolatile(thread, threadInterrupted, isInterrupted);
  }

  /** Reads the interrupt status without calling a method that a subclass can override. */
  public static boolean isInterrupted(Thread thread) {
    return Heap.U.getBooleanVolatile(thread, threadInterrupted);
  }
}
