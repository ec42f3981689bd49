package scifs.jvm.runtime;

import static scifs.jvm.runtime.Heap.U;

import jdk.internal.vm.annotation.ForceInline;
import scifs.jvm.rewrite.Names;

/** Maps Java objects to addresses, and defines the header of a shared object. */
public final class Addresses {
  // Offsets in the header.
  static final int LENGTH = 4;
  static final int MUTEX = 8;
  static final int HASH = 16;
  static final int WAITERS = 20;
  static final int HEADER_BYTES = Names.HEADER_BYTES;

  /** The elements of a large array start on the page after its header. */
  static final int PAGE_BYTES = 4096;

  // States of a local SharedObject. Anything lower is the negated address of a pending promotion.

  /** A reference object or a finalizer depends on the lifetime of this very instance. */
  static final long OBSERVED = -1;

  /** Other JVMs know the object by a name or a stub, which is in {@link Identities}. */
  static final long LISTED = -2;

  /** Listed, and even the JDK's code locks it in all JVMs at once. */
  static final long LISTED_WITH_MONITOR = -3;

  /** Stands for an object that is bound to another JVM. */
  static final long FOREIGN = -4;

  private Addresses() {}

  /** Returns whether the object's state is in the shared heap. */
  @ForceInline
  public static boolean isShared(Object object) {
    return object instanceof SharedObject s ? s.$scifs$address > 0 : Marks.ofArray(object) < 0;
  }

  static long share(Object object) {
    return share(object, null, 0);
  }

  /**
   * Returns the address by which a shared field refers to the object, promoting it if needed. The
   * holder and the slot serve only to explain why an object cannot be used elsewhere.
   */
  @ForceInline
  static long share(Object object, Object holder, long slot) {
    if (object instanceof SharedObject s && s.$scifs$address > 0) {
      return s.$scifs$address;
    }
    return object == null ? 0 : shareSlowly(object, holder, slot);
  }

  private static long shareSlowly(Object object, Object holder, long slot) {
    long address = find(object);
    return address > 0 ? address : Promotion.promote(object, holder, slot);
  }

  /** Returns the object's address, its negation during a promotion, or zero if it has none. */
  static long find(Object object) {
    if (object instanceof SharedObject s) {
      long state = s.$scifs$address;
      if (state >= 0 || state < FOREIGN) {
        return state;
      } else if (state == OBSERVED) {
        return 0;
      }
    } else {
      long mark = Marks.ofArray(object);
      if (mark < 0 && Marks.hasAddress(mark)) {
        return fromData(Marks.data(mark));
      } else if (Marks.isPending(mark)) {
        return -fromData(Marks.data(mark));
      } else if (Marks.isBlank(mark)) {
        return 0;
      }
    }
    Identities.Entry entry = Identities.find(object);
    return entry == null ? 0 : entry.address;
  }

  /** Objects are aligned to 16 bytes, so only large arrays have aligned elements. */
  @ForceInline
  static long fromData(long data) {
    return data - ((data & 8) == 0 ? PAGE_BYTES : HEADER_BYTES);
  }

  static int lengthAt(long address) {
    return U.getInt(address + LENGTH);
  }
}
