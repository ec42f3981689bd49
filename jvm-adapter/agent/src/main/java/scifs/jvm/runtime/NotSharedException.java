package scifs.jvm.runtime;

/** Thrown when a thread uses an object that works only in another JVM. */
public final class NotSharedException extends IllegalStateException {
  private static final long serialVersionUID = 1;

  NotSharedException(String message) {
    super(message);
  }
}
