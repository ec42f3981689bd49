package scifs.jvm.runtime.mirror;

import scifs.jvm.runtime.heap.Header;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.heap.Longs;
import scifs.jvm.runtime.heap.Twins;
import scifs.jvm.runtime.object.Marks;
import scifs.jvm.runtime.object.WeakHandle;

/**
 * The mirrors that only the application keeps alive, in a hash table by address. It requires the
 * heap's lock.
 */
final class WeakMirrors {
  private static final int BUCKETS_MIN = 1024;

  private static final class Entry extends WeakHandle {
    final long address;

    /** The size of the twins, which are freed after the mirror. */
    long twinBytes;

    Entry next;

    Entry(Object mirror, long address) {
      super(mirror);
      this.address = address;
    }
  }

  private static Entry[] buckets = new Entry[BUCKETS_MIN];
  private static int count;

  private WeakMirrors() {}

  /** Adjacent objects get adjacent buckets. */
  private static int bucketOf(long address) {
    int pageHash = Marks.mix(address >>> Heap.PAGE_SHIFT);
    int position = (int) (address >>> Header.SPACING_SHIFT);
    return (pageHash + position) & (buckets.length - 1);
  }

  static Object get(long address) {
    Entry entry = entryOf(address);
    return entry == null ? null : entry.get();
  }

  private static Entry entryOf(long address) {
    Entry entry = buckets[bucketOf(address)];
    // A cleared entry can have the same address as a live one.
    while (entry != null && (entry.address != address || entry.refersTo(null))) {
      entry = entry.next;
    }
    return entry;
  }

  static void put(long address, Object mirror) {
    Entry entry = entryOf(address);
    if (entry == null) {
      entry = new Entry(mirror, address);
      insert(entry);
    }
    entry.twinBytes = Block.twinBytes(mirror, address);
    if (count > 2 * buckets.length) {
      purge(null);
    }
  }

  private static void insert(Entry entry) {
    int bucket = bucketOf(entry.address);
    entry.next = buckets[bucket];
    buckets[bucket] = entry;
    count++;
  }

  /**
   * Removes the cleared entries, and adds the addresses of the others to a list if there is one.
   */
  static void purge(Longs live) {
    Entry[] old = buckets;
    buckets = new Entry[Math.max(BUCKETS_MIN, Integer.highestOneBit(count) * 2)];
    count = 0;
    for (Entry first : old) {
      Entry entry = first;
      while (entry != null) {
        Entry next = entry.next;
        if (!entry.refersTo(null)) {
          insert(entry);
          if (live != null) {
            live.add(entry.address);
          }
        } else if (entry.twinBytes > 0) {
          Twins.release(entry.address, entry.twinBytes);
        }
        entry = next;
      }
    }
  }
}
