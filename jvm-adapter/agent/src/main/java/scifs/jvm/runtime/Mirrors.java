package scifs.jvm.runtime;

import java.util.Arrays;
import jdk.internal.vm.annotation.ForceInline;
import jdk.internal.vm.annotation.Stable;

/**
 * Maps each address to its <em>mirror</em>, the one Java object that stands for it in this JVM.
 *
 * <p>The table is indexed by address, like a page table, and holds its entries strongly. Before a
 * collection, or when the entries take up too much of the JVM's heap, they all become weak. Those
 * that are used again become strong again. Except for {@link #cached}, all methods require {@link
 * Heap#LOCK}.
 */
final class Mirrors {
  /** No object is smaller than this, so no two share an entry. */
  private static final int ENTRY_SHIFT = 5;

  private static final int LEAF_SHIFT = 14;
  private static final int LEAF_ENTRIES = 1 << LEAF_SHIFT - ENTRY_SHIFT;

  /** An estimate for a mirror, and for its weak reference later. */
  private static final int MIRROR_BYTES = 96;

  private static final long STRONG_BYTES_MAX = Runtime.getRuntime().maxMemory() / 6;

  private static final class Weak extends WeakHandle {
    final long address;

    Weak(Object mirror, long address) {
      super(mirror);
      this.address = address;
    }
  }

  @Stable private static long base;
  private static Object[][] strong = new Object[0][];
  private static Weak[][] weak = new Weak[0][];

  /** The addresses of the strong entries. */
  private static Longs strongAddresses = new Longs();

  private static long strongBytes;

  private Mirrors() {}

  static void initialize(long lowestAddress) {
    base = lowestAddress;
  }

  @ForceInline
  private static int leafOf(long address) {
    return (int) (address - base >>> LEAF_SHIFT);
  }

  @ForceInline
  private static int entryOf(long address) {
    return (int) (address - base >>> ENTRY_SHIFT) & LEAF_ENTRIES - 1;
  }

  /** Returns the mirror if its entry is strong, or null. */
  @ForceInline
  static Object cached(long address) {
    Object[][] leaves = strong;
    int index = leafOf(address);
    Object[] leaf = index < leaves.length ? leaves[index] : null;
    return leaf == null ? null : leaf[entryOf(address)];
  }

  /** Returns the mirror, or null if there is none. */
  static Object find(long address) {
    Object mirror = cached(address);
    if (mirror == null) {
      Weak entry = weakAt(address);
      mirror = entry == null ? null : entry.get();
      if (mirror != null) {
        add(address, mirror);
      }
    }
    return mirror;
  }

  private static Weak weakAt(long address) {
    int index = leafOf(address);
    return index < weak.length && weak[index] != null ? weak[index][entryOf(address)] : null;
  }

  static void add(long address, Object mirror) {
    int index = leafOf(address);
    if (index >= strong.length) {
      strong = Arrays.copyOf(strong, index + index / 2 + 1);
    }
    if (strong[index] == null) {
      strong[index] = new Object[LEAF_ENTRIES];
      strongBytes += LEAF_ENTRIES * 8;
    }
    strongAddresses.add(address);
    Heap.U.storeFence();
    strong[index][entryOf(address)] = mirror;
    strongBytes += MIRROR_BYTES + Elements.localBytes(mirror);
    Collector.log(address);
  }

  /** Lets the JVM reclaim unused mirrors if they take up too much memory. */
  static void relievePressure() {
    if (strongBytes > STRONG_BYTES_MAX) {
      weaken();
    }
  }

  static void weaken() {
    weak = Arrays.copyOf(weak, Math.max(weak.length, strong.length));
    visitWeak(null);
    for (long address : strongAddresses.toArray()) {
      Object mirror = cached(address);
      Promotion.clearStaleReferences(mirror);
      Weak entry = weakAt(address);
      if (entry == null || !entry.refersTo(mirror)) {
        int index = leafOf(address);
        weak[index] = weak[index] == null ? new Weak[LEAF_ENTRIES] : weak[index];
        weak[index][entryOf(address)] = new Weak(mirror, address);
      }
    }
    // Readers may still have the old table, and must not find mirrors in it after this point.
    for (Object[] leaf : strong) {
      if (leaf != null) {
        Arrays.fill(leaf, null);
      }
    }
    Arrays.fill(strong, null);
    strongAddresses = new Longs();
    strongBytes = 0;
  }

  /** Reports the address of every mirror that may be in use. */
  static void addRoots(Longs roots) {
    for (long address : strongAddresses.toArray()) {
      roots.add(address);
    }
    visitWeak(roots);
  }

  /** Removes the cleared entries, and adds the others to a list if there is one. */
  private static void visitWeak(Longs live) {
    for (int index = 0; index < weak.length; index++) {
      Weak[] leaf = weak[index];
      boolean isEmpty = true;
      for (int i = 0; leaf != null && i < LEAF_ENTRIES; i++) {
        if (leaf[i] != null && leaf[i].refersTo(null)) {
          leaf[i] = null;
        } else if (leaf[i] != null) {
          isEmpty = false;
          if (live != null) {
            live.add(leaf[i].address);
          }
        }
      }
      weak[index] = isEmpty ? null : leaf;
    }
  }
}
