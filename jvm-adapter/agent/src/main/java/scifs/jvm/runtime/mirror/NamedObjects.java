package scifs.jvm.runtime.mirror;

import java.lang.ref.Reference;
import scifs.jvm.runtime.Native;
import scifs.jvm.runtime.heap.Heap;

/** The heap's table of names, through which JVMs find their first shared objects. */
public final class NamedObjects {
  private NamedObjects() {}

  /** Binds a name to an object, or unbinds it if that is null. */
  public static void bind(String name, Object value, boolean mayReplace) {
    long address = Promotion.share(value);
    // Binding is a release, and a lookup is an acquire.
    Coherence.publish();
    Heap.retrying(() -> Heap.check(Native.bind(name, address, mayReplace) ? 1 : 0));
    Exports.onPublished(value);
    // Only the mirror keeps the object alive until it has its name.
    Reference.reachabilityFence(value);
  }

  /** Returns the object with this name, or null. */
  public static Object lookup(String name) {
    long address;
    synchronized (Heap.LOCK) {
      address = Native.lookup(name);
      if (address == 0) {
        return null;
      }
      Roots.pin(address);
    }
    Object value = Materializer.materializePinned(address);
    Coherence.catchUp();
    return value;
  }
}
