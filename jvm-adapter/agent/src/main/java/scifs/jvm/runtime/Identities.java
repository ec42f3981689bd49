package scifs.jvm.runtime;

/** A weak identity map for objects that cannot hold their own address. Lookups take no lock. */
final class Identities {
  static final class Entry extends WeakHandle {
    final int hash;

    /** The symbol by which other JVMs find their equivalent of the object, or null. */
    final String symbol;

    /** The object's state and monitor are at the address. Otherwise it is only a name. */
    boolean isShared;

    /** Zero until the object is first stored in the shared heap; negated during a promotion. */
    volatile long address;

    private Entry(Object object, String symbol) {
      super(object);
      this.hash = System.identityHashCode(object);
      this.symbol = symbol;
    }
  }

  /** Open addressing. Entries are removed only by replacing the table. */
  private static volatile Entry[] table = new Entry[8192];

  private static int used;

  private Identities() {}

  static Entry find(Object object) {
    Entry[] entries = table;
    int mask = entries.length - 1;
    for (int i = System.identityHashCode(object) & mask; ; i = i + 1 & mask) {
      Entry entry = entries[i];
      if (entry == null || entry.refersTo(object)) {
        return entry;
      }
    }
  }

  /** Returns the object's entry, which is created with this symbol if there is none. */
  static synchronized Entry list(Object object, String symbol) {
    Entry entry = find(object);
    if (entry == null) {
      entry = new Entry(object, symbol);
      if (used >= table.length / 2) {
        rebuild();
      }
      Heap.U.storeFence();
      insert(table, entry);
      if (object instanceof SharedObject s
          && s.$scifs$address >= Addresses.OBSERVED
          && s.$scifs$address <= 0) {
        s.$scifs$address = Addresses.LISTED;
      }
    }
    return entry;
  }

  private static void insert(Entry[] entries, Entry entry) {
    int i = entry.hash & entries.length - 1;
    while (entries[i] != null) {
      i = i + 1 & entries.length - 1;
    }
    entries[i] = entry;
    used++;
  }

  private static void rebuild() {
    int live = 0;
    for (Entry entry : table) {
      live += entry == null || entry.refersTo(null) ? 0 : 1;
    }
    Entry[] entries = new Entry[Integer.highestOneBit(live + 1024) * 8];
    used = 0;
    for (Entry entry : table) {
      if (entry != null && !entry.refersTo(null)) {
        insert(entries, entry);
      }
    }
    table = entries;
  }
}
