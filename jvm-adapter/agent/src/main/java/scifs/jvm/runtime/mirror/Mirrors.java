package scifs.jvm.runtime.mirror;

import static scifs.jvm.runtime.heap.Heap.U;

import java.util.Arrays;
import jdk.internal.misc.Unsafe;
import jdk.internal.vm.annotation.DontInline;
import jdk.internal.vm.annotation.ForceInline;
import scifs.jvm.runtime.heap.Header;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.heap.Longs;
import scifs.jvm.runtime.monitor.SharedMonitors;
import scifs.jvm.runtime.object.Jdk;
import scifs.jvm.runtime.object.Strings;

/**
 * Maps each address to its <em>mirror</em>, the one Java object that stands for it in this JVM.
 *
 * <p>The table is indexed by address, like a page table, and holds its entries strongly. Before a
 * collection, or when the entries take up too much of the JVM's heap, they all move to {@link
 * WeakMirrors}. Those that are used again return. Except for {@link #cached}, all methods require
 * the heap's lock.
 */
public final class Mirrors {
  /** No object is smaller than this, so no two share an entry. */
  private static final int ENTRY_SHIFT = Header.SPACING_SHIFT;

  /** Leaves cover this much of the heap, or more if the root would have too many entries. */
  private static final int LEAF_SHIFT_MIN = 14;

  private static final int ROOT_SHIFT_MAX = 18;

  /** An estimate for a mirror, and for its weak reference later. */
  private static final int MIRROR_BYTES = 96;

  /** The JIT treats these as constants, which leaves two loads for a lookup. */
  private static final class Table {
    static final long BASE = Heap.lowestAddress();
    static final int LEAF_SHIFT =
        Math.max(
            LEAF_SHIFT_MIN, Long.SIZE - Long.numberOfLeadingZeros(Heap.bytes()) - ROOT_SHIFT_MAX);
    static final int LEAF_ENTRIES = 1 << (LEAF_SHIFT - ENTRY_SHIFT);

    /** Stands for every missing leaf, so that a lookup needs no test for null. */
    static final Object[] EMPTY = new Object[LEAF_ENTRIES];

    static final Object[][] ROOT = new Object[(int) (Heap.bytes() >>> LEAF_SHIFT) + 1][];

    static {
      Arrays.fill(ROOT, EMPTY);
    }
  }

  /** The addresses of the entries. */
  private static Longs addresses = new Longs();

  /** An estimate of what the entries take up in the JVM's heap. */
  private static long bytes;

  private Mirrors() {}

  @ForceInline
  private static int leafOf(long address) {
    return (int) ((address - Table.BASE) >>> Table.LEAF_SHIFT);
  }

  @ForceInline
  private static int entryOf(long address) {
    return (int) (address >>> ENTRY_SHIFT) & (Table.LEAF_ENTRIES - 1);
  }

  /** Returns the mirror if its entry is strong, or null. */
  @ForceInline
  public static Object cached(long address) {
    Object[] leaf = Table.ROOT[leafOf(address)];
    return U.getReference(leaf, Jdk.elementOffset(entryOf(address)));
  }

  /** Returns the mirror, or null if there is none. Its entry is strong afterwards. */
  public static Object find(long address) {
    Object mirror = cached(address);
    if (mirror == null) {
      mirror = WeakMirrors.get(address);
      if (mirror != null) {
        add(address, mirror);
      }
    }
    return mirror;
  }

  /** Returns the mirror, or null, without counting that as a use. */
  static Object peek(long address) {
    Object mirror = cached(address);
    return mirror != null ? mirror : WeakMirrors.get(address);
  }

  /** The address must have no strong entry. */
  @DontInline
  public static void add(long address, Object mirror) {
    Object[] leaf = Table.ROOT[leafOf(address)];
    if (leaf == Table.EMPTY) {
      leaf = new Object[Table.LEAF_ENTRIES];
      bytes += (long) Table.LEAF_ENTRIES * Unsafe.ARRAY_OBJECT_INDEX_SCALE;
      U.putReferenceRelease(Table.ROOT, Jdk.elementOffset(leafOf(address)), leaf);
    }
    // Readers take no lock, so the mirror must be complete before it is visible.
    U.putReferenceRelease(leaf, Jdk.elementOffset(entryOf(address)), mirror);
    addresses.add(address);
    bytes += MIRROR_BYTES + elementBytes(mirror);
    Roots.log(address);
  }

  /** May be called without the lock. */
  @ForceInline
  static long bytes() {
    return bytes;
  }

  /** Returns the memory that the elements of an array or a string take up in the JVM's heap. */
  private static long elementBytes(Object mirror) {
    if (mirror instanceof String string) {
      return Strings.bytesOf(string).length;
    }
    return Jdk.isArray(mirror) ? Block.elementBytes(mirror) : 0;
  }

  static void weaken() {
    SharedMonitors.forgetLatestHolds();
    long[] all = addresses.toArray();
    for (long address : all) {
      WeakMirrors.put(address, cached(address));
    }
    // A reader may still have the leaf, and must not find a mirror in it after this point.
    for (long address : all) {
      Table.ROOT[leafOf(address)][entryOf(address)] = null;
    }
    for (long address : all) {
      Table.ROOT[leafOf(address)] = Table.EMPTY;
    }
    addresses = new Longs();
    bytes = 0;
  }

  /** Returns the address of every mirror that may be in use, some of them twice. */
  static long[] addresses() {
    Longs all = new Longs();
    all.addAll(addresses);
    WeakMirrors.purge(all);
    return all.toArray();
  }
}
