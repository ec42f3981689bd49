package scifs.jvm.runtime.mirror;

import java.lang.ref.Reference;

/**
 * A hash table of reference objects, which drops those that the JVM has cleared. It is used while a
 * reference is being created, so it runs none of the JDK's collections. The caller must lock it.
 *
 * <p>An entry is known by its <em>position</em>, which is valid until the next {@link #add} or
 * {@link #purge}. Positions count from zero to the size of the table.
 */
class WeakTable<E extends Reference<?>> {
  /** Follows the last position of a hash. */
  static final int END = -1;

  private static final int CAPACITY_MIN = 16;

  /** A table shrinks only if it is this many times too large, because it often fills up again. */
  private static final int SHRINK_FACTOR = 4;

  private Reference<?>[] entries;
  private int[] hashes;

  /** For each bucket, the position of its first entry. */
  private int[] heads;

  /** For each entry, the position of the next one in its bucket. */
  private int[] links;

  private int size;

  WeakTable() {
    resize(CAPACITY_MIN);
  }

  /** Is called for each cleared entry when it is dropped. */
  void onDropped(E entry) {}

  /** The cleared entries count until they are dropped. */
  final int size() {
    return size;
  }

  @SuppressWarnings("unchecked")
  final E at(int position) {
    return (E) entries[position];
  }

  /** Returns the position of the first entry with a hash, or {@link #END}. */
  final int first(int hash) {
    return skipOthers(heads[hash & (heads.length - 1)], hash);
  }

  /** Returns the position of the next entry with the same hash, or {@link #END}. */
  final int next(int position) {
    return skipOthers(links[position], hashes[position]);
  }

  private int skipOthers(int start, int hash) {
    int position = start;
    while (position != END && hashes[position] != hash) {
      position = links[position];
    }
    return position;
  }

  final void add(E entry, int hash) {
    if (size == entries.length) {
      purge();
    }
    append(entry, hash);
  }

  private void append(Reference<?> entry, int hash) {
    int bucket = hash & (heads.length - 1);
    entries[size] = entry;
    hashes[size] = hash;
    links[size] = heads[bucket];
    heads[bucket] = size;
    size++;
  }

  /** Drops the cleared entries, and leaves room for at least as many new ones as remain. */
  final void purge() {
    int oldSize = size;
    clearBuckets();
    for (int position = 0; position < oldSize; position++) {
      E entry = at(position);
      entries[position] = null;
      if (entry.refersTo(null)) {
        onDropped(entry);
      } else {
        append(entry, hashes[position]);
      }
    }
    int capacity = Math.max(CAPACITY_MIN, 2 * size);
    if (capacity > entries.length || capacity < entries.length / SHRINK_FACTOR) {
      resize(capacity);
    }
  }

  private void resize(int capacity) {
    // All arrays are allocated first, so that an OutOfMemoryError leaves the table intact.
    Reference<?>[] newEntries = new Reference<?>[capacity];
    int[] newHashes = new int[capacity];
    int[] newLinks = new int[capacity];
    int[] newHeads = new int[Integer.highestOneBit(capacity)];
    Reference<?>[] oldEntries = entries;
    int[] oldHashes = hashes;
    int oldSize = size;
    entries = newEntries;
    hashes = newHashes;
    links = newLinks;
    heads = newHeads;
    clearBuckets();
    for (int position = 0; position < oldSize; position++) {
      append(oldEntries[position], oldHashes[position]);
    }
  }

  private void clearBuckets() {
    for (int bucket = 0; bucket < heads.length; bucket++) {
      heads[bucket] = END;
    }
    size = 0;
  }
}
