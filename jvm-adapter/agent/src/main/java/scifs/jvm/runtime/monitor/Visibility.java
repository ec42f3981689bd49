package scifs.jvm.runtime.monitor;

/** Makes stores visible to other JVMs. That involves mirrors, so a higher layer implements it. */
public abstract class Visibility {
  private static Visibility installed;

  protected Visibility() {}

  /** Must be called before the first object is shared. */
  public final void install() {
    installed = this;
  }

  static Visibility installed() {
    return installed;
  }

  /** Follows the locking of the monitor at an address. */
  protected abstract void acquire(long object);

  /** Precedes its unlocking. */
  protected abstract void release(long object);

  /** Publishes this JVM's changes if it can, because another is about to need them. */
  protected abstract void publish();

  /** Starts a new epoch. */
  protected abstract void advance();
}
