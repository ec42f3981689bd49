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
  static final class Entry extends WeakHandle {
    /** Null if something depends on the lifetime of this very instance, which no anchor extends. */
    Anchor anchor = new Anchor();

    Entry(Object object) {
      super(object);
    }
  }

  private static final WeakTable<Entry> TABLE = new WeakTable<>();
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
    for (int i = TABLE.first(hash); i != WeakTable.END; i = TABLE.next(i)) {
      if (TABLE.at(i).refersTo(object)) {
        return TABLE.at(i);
      }
    }
    return null;
  }

  private static Entry add(Object object, int hash) {
    Entry entry = new Entry(object);
    TABLE.add(entry, hash);
    return entry;
  }
}
