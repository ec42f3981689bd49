package scifs.jvm.runtime.heap;

/**
 * A hash table whose keys are the addresses of objects. It can have millions of entries, so it
 * allocates nothing for each. Values must not be null.
 */
public final class AddressMap<V> {
  private static final int SLOTS_MIN = 64;
  private static final long EMPTY = 0;

  // Linear probing keeps each key between its home and the next empty slot.
  private long[] keys = new long[SLOTS_MIN];
  private Object[] values = new Object[SLOTS_MIN];
  private int size;

  public AddressMap() {}

  private int homeOf(long address) {
    return (int) ((address >>> Header.SPACING_SHIFT) * 0x9e3779b97f4a7c15L >>> Integer.SIZE)
        & mask();
  }

  private int mask() {
    return keys.length - 1;
  }

  /** Returns the slot that has an address, or the empty one that would get it. */
  private int slotOf(long address) {
    int slot = homeOf(address);
    while (keys[slot] != address && keys[slot] != EMPTY) {
      slot = (slot + 1) & mask();
    }
    return slot;
  }

  public int size() {
    return size;
  }

  /** Returns null if the address has no value. */
  @SuppressWarnings("unchecked")
  public V get(long address) {
    return (V) values[slotOf(address)];
  }

  public void put(long address, V value) {
    boolean isSparse = keys.length > SLOTS_MIN && size < keys.length / 16;
    if (size >= keys.length / 4 * 3 || isSparse) {
      resize();
    }
    int slot = slotOf(address);
    if (keys[slot] == EMPTY) {
      keys[slot] = address;
      size++;
    }
    values[slot] = value;
  }

  public void remove(long address) {
    int hole = slotOf(address);
    if (keys[hole] == EMPTY) {
      return;
    }
    for (int slot = (hole + 1) & mask(); keys[slot] != EMPTY; slot = (slot + 1) & mask()) {
      boolean isHoleOnItsPath = ((slot - homeOf(keys[slot])) & mask()) >= ((slot - hole) & mask());
      if (isHoleOnItsPath) {
        keys[hole] = keys[slot];
        values[hole] = values[slot];
        hole = slot;
      }
    }
    keys[hole] = EMPTY;
    values[hole] = null;
    size--;
  }

  /** Returns a copy of the keys, in no particular order. */
  public long[] addresses() {
    long[] addresses = new long[size];
    int count = 0;
    for (long key : keys) {
      if (key != EMPTY) {
        addresses[count++] = key;
      }
    }
    return addresses;
  }

  private void resize() {
    int slots = Math.max(SLOTS_MIN, 4 * Integer.highestOneBit(size));
    // The table must stay intact if either allocation fails.
    long[] newKeys = new long[slots];
    Object[] newValues = new Object[slots];
    long[] oldKeys = keys;
    Object[] oldValues = values;
    keys = newKeys;
    values = newValues;
    for (int i = 0; i < oldKeys.length; i++) {
      if (oldKeys[i] != EMPTY) {
        int slot = slotOf(oldKeys[i]);
        keys[slot] = oldKeys[i];
        values[slot] = oldValues[i];
      }
    }
  }
}
