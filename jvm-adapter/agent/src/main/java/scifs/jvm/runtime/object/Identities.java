package scifs.jvm.runtime.object;

import static scifs.jvm.runtime.heap.Heap.U;

/** A weak identity map for objects that cannot hold their own address. Lookups take no lock. */
public final class Identities {
  public static final class Entry extends PhantomHandle {
    final int hash;

    /** The symbol by which other JVMs find their equivalent of the object, or null. */
    public final String symbol;

    /** The object's monitor is at the address. Otherwise the heap only describes the object. */
    public volatile boolean hasMonitor;

    /** Arrays have theirs in the mark word instead. */
    public volatile Phase phase = Phase.SHARED;

    /** Zero until the object is first stored in the shared heap. */
    public volatile long address;

    /** Tells other JVMs how to create their equivalent of an object without a symbol, or null. */
    public volatile Object recipe;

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

  /** Returns the object's entry, or null. */
  public static Entry find(Object object) {
    Entry[] entries = table;
    int mask = entries.length - 1;
    int index = System.identityHashCode(object) & mask;
    while (true) {
      Entry entry = entries[index];
      if (entry == null || entry.refersTo(object)) {
        return entry;
      }
      index = (index + 1) & mask;
    }
  }

  /**
   * Like {@link #find}, but avoids the lookups that it can, each of which gives an object a hash.
   */
  public static Entry findIfListed(Object object) {
    boolean mayBeListed =
        object instanceof SharedObject s
            ? s.$scifs$address == States.LISTED || s.$scifs$address == States.LISTED_WITH_MONITOR
            : !Marks.isBlank(Marks.ofArray(object));
    return mayBeListed ? find(object) : null;
  }

  /** Returns the object's entry, which is created with this symbol if there is none. */
  public static synchronized Entry list(Object object, String symbol) {
    Entry existing = find(object);
    if (existing != null) {
      return existing;
    }
    Entry entry = new Entry(object, symbol);
    if (used >= table.length / 2) {
      rebuild();
    }
    // Readers take no lock, so the entry must be complete before it is visible.
    U.storeFence();
    insert(table, entry);
    if (object instanceof SharedObject s && !States.replace(s, 0, States.LISTED)) {
      long state = s.$scifs$address;
      if (States.isObserved(state)) {
        States.replace(s, state, States.LISTED);
      }
    }
    return entry;
  }

  private static void insert(Entry[] entries, Entry entry) {
    int mask = entries.length - 1;
    int index = entry.hash & mask;
    while (entries[index] != null) {
      index = (index + 1) & mask;
    }
    entries[index] = entry;
    used++;
  }

  /** Replaces the table with one that has only the live entries, and is at most a quarter full. */
  private static void rebuild() {
    int live = 0;
    for (Entry entry : table) {
      if (isLive(entry)) {
        live++;
      }
    }
    Entry[] entries = new Entry[Integer.highestOneBit(live + 1024) * 8];
    used = 0;
    for (Entry entry : table) {
      if (isLive(entry)) {
        insert(entries, entry);
      }
    }
    table = entries;
  }

  private static boolean isLive(Entry entry) {
    return entry != null && !entry.refersTo(null);
  }
}
