package scifs.jvm.runtime.object;

/**
 * The values that the address field of a local {@code SharedObject} can have besides zero. Anything
 * lower than these is the negated address of a pending promotion.
 */
public final class States {
  /** A reference object or a finalizer depends on the lifetime of this very instance. */
  public static final long OBSERVED = -1;

  /** Other JVMs know the object by a name or a stub, which is in {@code Identities}. */
  public static final long LISTED = -2;

  /** Listed, and even the JDK's code locks it in all JVMs at once. */
  public static final long LISTED_WITH_MONITOR = -3;

  private States() {}
}
