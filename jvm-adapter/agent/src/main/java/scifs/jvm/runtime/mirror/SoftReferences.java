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

  private static final int PURGE_COUNT_MIN = 1024;

  private static final class Entry extends WeakHandle {
    Entry next;

    Entry(SoftReference<?> reference) {
      super(reference);
    }
  }

  private static Entry first;
  private static int count;
  private static int purgeCount = PURGE_COUNT_MIN;

  private SoftReferences() {}

  static synchronized void add(SoftReference<?> reference) {
    if (count >= purgeCount) {
      purge();
    }
    insert(new Entry(reference));
  }

  private static void insert(Entry entry) {
    entry.next = first;
    first = entry;
    count++;
  }

  private static void purge() {
    Entry entry = first;
    first = null;
    count = 0;
    while (entry != null) {
      Entry next = entry.next;
      if (!entry.refersTo(null)) {
        insert(entry);
      }
      entry = next;
    }
    purgeCount = Math.max(PURGE_COUNT_MIN, 2 * count);
  }

  /**
   * Makes the JVM's next collection treat all soft references as weak ones. Even a local referent
   * can lead to mirrors.
   */
  static synchronized void expire() {
    for (Entry entry = first; entry != null; entry = entry.next) {
      if (entry.get() instanceof SoftReference<?> reference) {
        U.putLong(reference, TIMESTAMP, LONG_AGO);
      }
    }
  }

  /** Adds the shared referents as roots. Requires the heap's lock. */
  static synchronized void addReferents(Longs roots) {
    for (Entry entry = first; entry != null; entry = entry.next) {
      Anchor anchor = ReferenceFields.anchorOf(entry.get());
      if (anchor != null && anchor.address != 0) {
        roots.add(Anchors.livingAddress(anchor));
      }
    }
  }
}
