package scifs.jvm.runtime.symbol;

import scifs.jvm.runtime.heap.Heap;

/**
 * Handles the few objects that are part of the JVM itself, and so can neither be copied nor receive
 * forwarded calls. The shared heap has only a message for such an object, which other JVMs throw.
 */
public final class Stubs {
  private static volatile boolean hasWarned;

  private Stubs() {}

  /** Returns the text of a stub. */
  public static String describe(Class<?> type, String path) {
    String referrers = path.isEmpty() ? "" : ". It is referenced by " + path;
    return type.getName()
        + " cannot be shared, and works only in "
        + Heap.jvmName()
        + referrers
        + ". Create it in the thread that uses it, or start that thread with scifs.Cluster.startAt";
  }

  /** Also reports the first case on standard error, because libraries often ignore exceptions. */
  public static RuntimeException refusal(String message) {
    if (!hasWarned) {
      hasWarned = true;
      System.err.println("scifs: " + message);
    }
    return new IllegalStateException(message);
  }
}
