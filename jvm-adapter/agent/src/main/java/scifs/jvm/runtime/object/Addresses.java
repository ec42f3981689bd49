package scifs.jvm.runtime.object;

import jdk.internal.vm.annotation.ForceInline;
import scifs.jvm.rewrite.Names;
import scifs.jvm.runtime.heap.Header;
import scifs.jvm.runtime.heap.Heap;

/** Maps Java objects to their addresses in the shared heap. */
public final class Addresses {
  private Addresses() {}

  /** Holds state, which this class must not have while the JVM starts. */
  private static final class Offsets {
    static final long ADDRESS = Jdk.offset(SharedObject.class, Names.ADDRESS);
  }

  /** Replaces the address field of an object, unless another thread has changed it. */
  public static boolean replace(SharedObject object, long expected, long state) {
    return Heap.U.compareAndSetLong(object, Offsets.ADDRESS, expected, state);
  }

  /** Returns whether the object's state is in the shared heap. */
  @ForceInline
  public static boolean isShared(Object object) {
    return object instanceof SharedObject s ? s.$scifs$address > 0 : Marks.ofArray(object) < 0;
  }

  /** Returns the object's address, its negation during a promotion, or zero if it has none. */
  public static long find(Object object) {
    if (object instanceof SharedObject s) {
      long state = s.$scifs$address;
      if (state >= 0 || state < States.LISTED_WITH_MONITOR) {
        return state;
      }
      if (state == States.OBSERVED) {
        return 0;
      }
    } else {
      long mark = Marks.ofArray(object);
      if (mark < 0 && Marks.hasAddress(mark)) {
        return Header.fromData(Marks.data(mark));
      }
      if (Marks.isPending(mark)) {
        return -Header.fromData(Marks.data(mark));
      }
      // A lookup in the table would give the object a hash, and so take the place of its address.
      if (Marks.isBlank(mark)) {
        return 0;
      }
    }
    Identities.Entry entry = Identities.find(object);
    return entry == null ? 0 : entry.address;
  }
}
