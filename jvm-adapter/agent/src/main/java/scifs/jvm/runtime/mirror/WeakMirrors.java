package scifs.jvm.runtime.mirror;

import scifs.jvm.runtime.heap.Header;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.heap.Longs;
import scifs.jvm.runtime.object.Marks;
import scifs.jvm.runtime.object.WeakHandle;

/**
 * The mirrors that only the application keeps alive, in a hash table by address. Reading it
 * requires a {@link Lane}, and changing it requires all.
 */
final class WeakMirrors {
  private static final int BUCKETS_MIN = 1024;

  private static final class Entry extends WeakHandle {
    final long address;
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
    for (Entry entry = buckets[bucketOf(address)]; entry != null; entry = entry.next) {
      if (entry.address != address) {
        continue;
      }
      // A cleared entry can have the same address as a live one.
      Object mirror = entry.get();
      if (mirror != null) {
        return mirror;
      }
    }
    return null;
  }

  static void put(long address, Object mirror) {
    if (get(address) == null) {
      insert(new Entry(mirror, address));
      if (count > 2 * buckets.length) {
        purge(null);
      }
    }
  }

  private static void insert(Entry entry) {
    int bucket = bucketOf(entry.address);
    entry.next = buckets[bucket];
    buckets[bucket] = entry;
    count++;
  }

  /** Keeps the mirrors that are in use from retaining others. */
  static void clearCaches() {
    purge(null);
    for (Entry first : buckets) {
      for (Entry entry = first; entry != null; entry = entry.next) {
        Caches.clearReferences(entry.get());
      }
    }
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
        }
        entry = next;
      }
    }
  }
}
