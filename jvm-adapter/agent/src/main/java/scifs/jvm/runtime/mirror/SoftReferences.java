package scifs.jvm.runtime.mirror;

import static scifs.jvm.runtime.heap.Heap.U;

import java.lang.ref.SoftReference;
import scifs.jvm.runtime.heap.Longs;
import scifs.jvm.runtime.object.Jdk;
import scifs.jvm.runtime.object.WeakHandle;

/**
 * Lists this JVM's soft references. They keep shared objects alive until a collection is urgent.
 * Like that of {@link Observations}, the holder of this class's lock takes no other.
 */
final class SoftReferences {
  private static final long TIMESTAMP = Jdk.offset(SoftReference.class, "timestamp");

  /** The JVM clears a soft reference that was last used so many milliseconds ago. */
  private static final long LONG_AGO = Long.MIN_VALUE / 2;

  /** Nothing is looked up in this table, so the hashes do not matter. */
  private static final WeakTable<WeakHandle> TABLE = new WeakTable<>();

  private SoftReferences() {}

  static synchronized void add(SoftReference<?> reference) {
    TABLE.add(new WeakHandle(reference), 0);
  }

  /**
   * Makes the JVM's next collection treat all soft references as weak ones. Even a local referent
   * can lead to mirrors.
   */
  static synchronized void expire() {
    for (int i = 0; i < TABLE.size(); i++) {
      if (TABLE.at(i).get() instanceof SoftReference<?> reference) {
        U.putLong(reference, TIMESTAMP, LONG_AGO);
      }
    }
  }

  /** Adds the shared referents as roots. Requires the heap's lock. */
  static synchronized void addReferents(Longs roots) {
    for (int i = 0; i < TABLE.size(); i++) {
      Anchor anchor = ReferenceFields.anchorOf(TABLE.at(i).get());
      if (anchor != null && anchor.address != 0) {
        roots.add(Anchors.livingAddress(anchor));
      }
    }
  }
}
