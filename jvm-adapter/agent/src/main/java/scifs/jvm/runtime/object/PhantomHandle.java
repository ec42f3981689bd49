package scifs.jvm.runtime.object;

import java.lang.ref.PhantomReference;
import scifs.jvm.runtime.Native;

/**
 * A reference of the runtime to an object with an address. The JVM clears a weak reference as soon
 * as only an object that awaits its finalizer reaches the referent. That finalizer can still use
 * the referent and pass it on, so the address must stay valid until this reference is cleared.
 */
public class PhantomHandle extends PhantomReference<Object> {
  public PhantomHandle(Object referent) {
    super(referent, null);
  }

  @Override
  public Object get() {
    return Native.referentOf(this);
  }
}
