package scifs.jvm.runtime.monitor;

import static scifs.jvm.runtime.heap.Heap.U;

import jdk.internal.vm.annotation.ForceInline;
import jdk.internal.vm.annotation.Stable;
import scifs.jvm.rewrite.Names;
import scifs.jvm.runtime.object.Jdk;

/** Accesses the injected and private fields of {@code Thread}, always in the local object. */
public final class ThreadFields {
  // The offsets are zero while the JVM starts, when no thread has a state or a context.
  @Stable private static long stateOffset;
  @Stable private static long contextOffset;
  @Stable private static long interruptedOffset;

  private ThreadFields() {}

  public static void initialize() {
    contextOffset = Jdk.offset(Thread.class, Names.THREAD_CONTEXT);
    interruptedOffset = Jdk.offset(Thread.class, "interrupted");
    stateOffset = Jdk.offset(Thread.class, Names.THREAD_STATE);
  }

  /** Returns the shared state of a thread, or null if it has not been shared. */
  @ForceInline
  public static Object stateOf(Thread thread) {
    return stateOffset == 0 ? null : U.getReferenceVolatile(thread, stateOffset);
  }

  public static void setState(Thread thread, Object state) {
    U.putReferenceVolatile(thread, stateOffset, state);
  }

  @ForceInline
  static Object contextOf(Thread thread) {
    return contextOffset == 0 ? null : U.getReferenceVolatile(thread, contextOffset);
  }

  static void setContextIfAbsent(Thread thread, Object context) {
    U.compareAndSetReference(thread, contextOffset, null, context);
  }

  public static void setInterrupted(Thread thread, boolean isInterrupted) {
    U.putBooleanVolatile(thread, interruptedOffset, isInterrupted);
  }

  /** Reads the interrupt status without calling a method that a subclass can override. */
  public static boolean isInterrupted(Thread thread) {
    return U.getBooleanVolatile(thread, interruptedOffset);
  }
}
