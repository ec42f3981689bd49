package scifs.jvm.runtime;

import java.lang.ref.WeakReference;

/** A weak reference of the runtime. Unlike the application's, it does not retain a mirror. */
class WeakHandle extends WeakReference<Object> {
  WeakHandle(Object referent) {
    super(referent);
  }
}
