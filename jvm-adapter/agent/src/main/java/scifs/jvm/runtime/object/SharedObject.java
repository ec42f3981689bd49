package scifs.jvm.runtime.object;

/**
 * Replaces {@code Object} as the superclass of rewritten classes. Reflection does not show it, but
 * would show any public member whose name lacks the prefix of injected ones.
 */
public class SharedObject {
  /** The object's address if it is shared, and otherwise zero or one of the {@link States}. */
  public long $scifs$address;

  public SharedObject() {}

  @Override
  protected Object clone() throws CloneNotSupportedException {
    SharedObject copy = (SharedObject) super.clone();
    long state = $scifs$address;
    if (state > 0) {
      Cloner.installed().complete(this, copy);
    } else if (state != 0) {
      // The copy is a new object, which nothing has observed or listed.
      copy.$scifs$address = 0;
    }
    return copy;
  }
}
