package scifs.jvm.runtime.object;

/**
 * Completes the clone of an object whose state is not in its local fields. That may create mirrors,
 * so a higher layer implements it.
 */
public abstract class Cloner {
  private static Cloner installed;

  protected Cloner() {}

  /** Must be called before the first object is shared. */
  public final void install() {
    installed = this;
  }

  static Cloner installed() {
    return installed;
  }

  /** Turns the JVM's bitwise copy of a shared or foreign object into a local object. */
  protected abstract void complete(Object original, Object copy);
}
