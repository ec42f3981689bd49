package scifs.jvm.runtime;

/** Replaces {@code Object} as the superclass of rewritten classes. Reflection does not show it. */
public class SharedObject {
  /** The object's address if it is shared, and otherwise zero or a state from {@link Addresses}. */
  public long $scifs$address;

  public SharedObject() {}

  @Override
  protected Object clone() throws CloneNotSupportedException {
    SharedObject copy = (SharedObject) super.clone();
    if ($scifs$address != 0) {
      BoundObjects.checkLocal(this);
      copy.$scifs$address = 0;
      if ($scifs$address > 0) {
        Materializer.copyFields(this, copy);
      }
    }
    return copy;
  }
}
