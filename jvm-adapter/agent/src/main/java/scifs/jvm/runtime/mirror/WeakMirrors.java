package scifs.jvm.runtime.mirror;

import scifs.jvm.runtime.heap.Header;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.heap.Longs;
import scifs.jvm.runtime.heap.Twins;
import scifs.jvm.runtime.object.Marks;
import scifs.jvm.runtime.object.PhantomHandle;

/**
 * The mirrors that only the application keeps alive, in a hash table by address. It requires the
 * heap's lock.
 */
final class WeakMirrors {
  private static final class Entry extends PhantomHandle {
    final long address;

    /** The size of the twins, which are freed after the mirror. */
    long twinBytes;

    Entry(Object mirror, long address) {
      super(mirror);
      this.address = address;
    }
  }

  private static final WeakTable<Entry> TABLE =
      new WeakTable<>() {
        @Override
        void onDropped(Entry entry) {
          if (entry.twinBytes > 0) {
            Twins.release(entry.address, entry.twinBytes);
          }
        }
      };

  private WeakMirrors() {}

  /** Adjacent objects get adjacent buckets. */
  private static int hashOf(long address) {
    return Marks.mix(address >>> Heap.PAGE_SHIFT) + (int) (address >>> Header.SPACING_SHIFT);
  }

  static Object get(long address) {
    Entry entry = entryOf(address);
    return entry == null ? null : entry.get();
  }

  private static Entry entryOf(long address) {
    for (int i = TABLE.first(hashOf(address)); i != WeakTable.END; i = TABLE.next(i)) {
      Entry entry = TABLE.at(i);
      // A cleared entry can have the same address as a live one.
      if (entry.address == address && !entry.refersTo(null)) {
        return entry;
      }
    }
    return null;
  }

  static void put(long address, Object mirror) {
    Entry entry = entryOf(address);
    if (entry == null) {
      entry = new Entry(mirror, address);
      TABLE.add(entry, hashOf(address));
    }
    entry.twinBytes = Block.twinBytes(mirror, address);
  }

  /** Removes the cleared entries, and frees their twins. */
  static void purge() {
    TABLE.purge();
  }

  /** Removes the cleared entries, and adds the addresses of the others to a list. */
  static void purge(Longs live) {
    TABLE.purge();
    for (int i = 0; i < TABLE.size(); i++) {
      live.add(TABLE.at(i).address);
    }
  }
}
