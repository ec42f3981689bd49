package scifs.jvm.runtime.object;

/**
 * Replaces {@code Object} as the superclass of rewritten classes. Reflection does not show it, but
 * would show any public member whose name lacks the prefix of injected ones.
 */
public class SharedObject {
  /** The object's address if it is shared, and otherwise zero or one of the {@link States}. */
  public long $scifs$address;

  /**
   * Has the bit {@code Names.gapBit} of each field that has ever been unresolved, in which null may
   * thus stand for an object. It is volatile so that the JIT reads it after the field.
   */
  public volatile int $scifs$gaps;

  public SharedObject() {}

  @Override
  protected Object clone() throws CloneNotSupportedException {
    SharedObject copy = (SharedObject) super.clone();
    // The copy is a new object, which has no address and which nothing has observed or listed.
    copy.$scifs$address = 0;
    if ($scifs$address > 0) {
      Cloner.installed().complete(this, copy);
    }
    return copy;
  }
}
