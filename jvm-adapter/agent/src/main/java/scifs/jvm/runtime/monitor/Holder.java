package scifs.jvm.runtime.monitor;

/**
 * The thread that has lent its monitors to the current one. It may hold its JVM's monitor of an
 * object too, which only its own {@code wait} can release.
 */
public interface Holder {
  /** Lets that thread wait. Returns false at once if it does not hold the monitor. */
  boolean await(Object object, long millis, int nanos) throws InterruptedException;
}
