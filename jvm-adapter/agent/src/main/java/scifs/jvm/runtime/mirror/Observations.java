package scifs.jvm.runtime.mirror;

import scifs.jvm.runtime.object.Addresses;
import scifs.jvm.runtime.object.SharedObject;
import scifs.jvm.runtime.object.States;
import scifs.jvm.runtime.object.WeakHandle;

/**
 * Has the {@link Anchor} of each referent without an address, in a weak hash table by identity. Its
 * lock is taken in any thread that creates a reference, so its holder takes no other.
 */
final class Observations {
  private static final int BUCKETS_MIN = 1024;

  private static final class Entry extends WeakHandle {
    final int hash;

    /** Null if something depends on the lifetime of this very instance, which no anchor extends. */
    Anchor anchor;

    Entry next;

    Entry(Object object, int hash) {
      super(object);
      this.hash = hash;
    }
  }

  private static Entry[] buckets = new Entry[BUCKETS_MIN];
  private static int count;
  private static int nextKey;

  private Observations() {}

  /**
   * Returns the anchor of an object, or null if it cannot have one here. The object may be getting
   * an address right now, so the caller must look for that afterwards.
   */
  static synchronized Anchor observe(Object object, boolean needsInstance) {
    Entry entry;
    if (object instanceof SharedObject instance) {
      entry = observeInstance(instance);
    } else {
      // This gives an array a hash, so its address will go into the side table.
      int hash = System.identityHashCode(object);
      entry = find(object, hash);
      if (entry == null && Addresses.find(object) == 0) {
        entry = add(object, hash);
      }
    }
    if (entry != null && needsInstance) {
      entry.anchor = null;
    }
    return entry == null ? null : entry.anchor;
  }

  /** The instance gets no identity hash, because a constant of the JDK is yet to get the job's. */
  private static Entry observeInstance(SharedObject instance) {
    long state = instance.$scifs$address;
    if (state != 0) {
      return States.hasKey(state) ? find(instance, States.keyOf(state)) : null;
    }
    state = States.observed(nextKey++);
    return States.replace(instance, 0, state) ? add(instance, States.keyOf(state)) : null;
  }

  static synchronized boolean contains(Object object, int hash) {
    return find(object, hash) != null;
  }

  /** Returns null if no new mirror may replace the object. An instance's hash is its key. */
  static synchronized Anchor anchorOf(Object object, int hash) {
    Entry entry = find(object, hash);
    return entry == null ? null : entry.anchor;
  }

  private static Entry find(Object object, int hash) {
    Entry entry = buckets[hash & (buckets.length - 1)];
    while (entry != null && (entry.hash != hash || !entry.refersTo(object))) {
      entry = entry.next;
    }
    return entry;
  }

  private static Entry add(Object object, int hash) {
    if (count >= buckets.length) {
      purge();
    }
    Entry entry = new Entry(object, hash);
    entry.anchor = new Anchor();
    insert(entry);
    return entry;
  }

  private static void insert(Entry entry) {
    int bucket = entry.hash & (buckets.length - 1);
    entry.next = buckets[bucket];
    buckets[bucket] = entry;
    count++;
  }

  /** Replaces the table with one that has only the live entries, and is at most half full. */
  private static void purge() {
    Entry[] old = buckets;
    int live = 0;
    for (Entry first : old) {
      for (Entry entry = first; entry != null; entry = entry.next) {
        live += entry.refersTo(null) ? 0 : 1;
      }
    }
    buckets = new Entry[Math.max(BUCKETS_MIN, Integer.highestOneBit(live) * 4)];
    count = 0;
    for (Entry first : old) {
      Entry entry = first;
      while (entry != null) {
        Entry next = entry.next;
        if (!entry.refersTo(null)) {
          insert(entry);
        }
        entry = next;
      }
    }
  }
}
