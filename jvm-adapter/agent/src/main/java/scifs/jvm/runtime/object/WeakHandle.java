package scifs.jvm.runtime.object;

import java.lang.ref.WeakReference;

/** A weak reference of the runtime. Unlike the application's, it is cleared with a mirror. */
public class WeakHandle extends WeakReference<Object> {
  public WeakHandle(Object referent) {
    super(referent);
  }
}
