package scifs.jvm.runtime.heap;

import java.lang.StackWalker.StackFrame;
import java.util.stream.Stream;
import scifs.jvm.runtime.Native;

/**
 * Tells a thread that the shared heap is full.
 *
 * <p>In plain Java only an allocation runs out of memory, but here any load of a reference can. The
 * locks, queues and pools of {@code java.util.concurrent} would be left halfway through a change,
 * and other threads would wait for them for ever. An error there ends the job instead.
 */
public final class Exhaustion {
  private static final String MESSAGE = "The shared heap is full; raise --heap";

  private Exhaustion() {}

  /** Returns an error that the adapter itself is going to catch. */
  static OutOfMemoryError internalError() {
    return new OutOfMemoryError(MESSAGE);
  }

  /** Returns the error for the current thread, or ends the job if that cannot recover from one. */
  public static OutOfMemoryError error() {
    StackWalker walker = StackWalker.getInstance(StackWalker.Option.RETAIN_CLASS_REFERENCE);
    Class<?> victim = walker.walk(Exhaustion::findConcurrentCaller);
    if (victim != null) {
      Native.abort(
          "the shared heap is full, and " + victim.getName() + " cannot recover; raise --heap");
    }
    return internalError();
  }

  /**
   * Searches the frames of the JDK that lie between the adapter and the code that has called it.
   */
  private static Class<?> findConcurrentCaller(Stream<StackFrame> frames) {
    return frames
        .map(StackFrame::getDeclaringClass)
        .dropWhile(Exhaustion::isOfAdapter)
        .takeWhile(type -> type.getModule() == Object.class.getModule() && !isOfAdapter(type))
        .filter(type -> type.getName().startsWith("java.util.concurrent."))
        .findFirst()
        .orElse(null);
  }

  private static boolean isOfAdapter(Class<?> type) {
    return type.getName().startsWith("scifs.jvm.");
  }
}
