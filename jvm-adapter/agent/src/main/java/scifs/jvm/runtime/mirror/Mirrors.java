package scifs.jvm.runtime.mirror;

import static scifs.jvm.runtime.heap.Heap.U;

import java.lang.reflect.Array;
import java.util.Arrays;
import java.util.concurrent.atomic.AtomicLong;
import jdk.internal.misc.Unsafe;
import jdk.internal.vm.annotation.DontInline;
import jdk.internal.vm.annotation.ForceInline;
import scifs.jvm.runtime.heap.Header;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.heap.Lane;
import scifs.jvm.runtime.heap.Longs;
import scifs.jvm.runtime.object.Jdk;
import scifs.jvm.runtime.object.Strings;
import scifs.jvm.runtime.type.Shape;

/**
 * Maps each address to its <em>mirror</em>, the one Java object that stands for it in this JVM.
 *
 * <p>The table is indexed by address, like a page table, and holds its entries strongly. Before a
 * collection, or when the entries take up too much of the JVM's heap, they all move to {@link
 * WeakMirrors}. Those that are used again return. Except for {@link #cached}, all methods require a
 * {@link Lane}, and those of the collector require all.
 */
public final class Mirrors {
  /** No object is smaller than this, so no two share an entry. */
  private static final int ENTRY_SHIFT = Header.SPACING_SHIFT;

  /** Leaves cover this much of the heap, or more if the root would have too many entries. */
  private static final int LEAF_SHIFT_MIN = 14;

  private static final int ROOT_SHIFT_MAX = 18;

  /** An estimate for a mirror, and for its weak reference later. */
  private static final int MIRROR_BYTES = 96;

  private static final int UNCOUNTED_BYTES_MAX = 16 << 10;
  private static final int LONGS_PER_CACHE_LINE = 8;

  private static final long STRONG_BYTES_MAX = Runtime.getRuntime().maxMemory() / 6;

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
  private static Longs[] addresses = Longs.perLane();

  /** An estimate of what the entries take up in the JVM's heap. */
  private static final AtomicLong BYTES = new AtomicLong();

  /** What each lane has yet to add to that. */
  private static final long[] UNCOUNTED = new long[Lane.COUNT * LONGS_PER_CACHE_LINE];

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
    return U.getReference(leaf, offsetOf(entryOf(address)));
  }

  @ForceInline
  private static long offsetOf(int index) {
    return Jdk.ARRAY_BASE + (long) index * Unsafe.ARRAY_OBJECT_INDEX_SCALE;
  }

  /** Returns the mirror, or null if there is none. */
  public static Object find(Lane lane, long address) {
    Object mirror = cached(address);
    if (mirror == null) {
      mirror = WeakMirrors.get(address);
      if (mirror != null) {
        add(lane, address, mirror);
      }
    }
    return mirror;
  }

  /** Returns the address's mirror, which is another object if another thread has been faster. */
  public static Object add(Lane lane, long address, Object mirror) {
    Object[] leaf = Table.ROOT[leafOf(address)];
    if (leaf == Table.EMPTY) {
      leaf = addLeaf(leafOf(address));
    }
    Object other = U.compareAndExchangeReference(leaf, offsetOf(entryOf(address)), null, mirror);
    if (other != null) {
      return other;
    }
    addresses[lane.number].add(address);
    count(lane, MIRROR_BYTES + elementBytes(mirror));
    Roots.log(lane, address);
    return mirror;
  }

  @DontInline
  private static Object[] addLeaf(int index) {
    Object[] leaf = new Object[Table.LEAF_ENTRIES];
    if (U.compareAndSetReference(Table.ROOT, offsetOf(index), Table.EMPTY, leaf)) {
      BYTES.addAndGet((long) Table.LEAF_ENTRIES * Unsafe.ARRAY_OBJECT_INDEX_SCALE);
    }
    return (Object[]) U.getReferenceVolatile(Table.ROOT, offsetOf(index));
  }

  private static void count(Lane lane, long bytes) {
    int index = lane.number * LONGS_PER_CACHE_LINE;
    UNCOUNTED[index] += bytes;
    if (UNCOUNTED[index] > UNCOUNTED_BYTES_MAX) {
      BYTES.addAndGet(UNCOUNTED[index]);
      UNCOUNTED[index] = 0;
    }
  }

  /** Returns the memory that the elements of an array or a string take up in the JVM's heap. */
  private static long elementBytes(Object mirror) {
    if (mirror instanceof String string) {
      return Strings.bytesOf(string).length;
    }
    Class<?> type = mirror.getClass();
    return type.isArray() ? (long) Array.getLength(mirror) << Shape.of(type).elementShift : 0;
  }

  /**
   * Lets the JVM reclaim unused mirrors if they take up too much memory. Operations that add
   * mirrors call this before they take their lane.
   */
  public static void relievePressure() {
    if (BYTES.get() > STRONG_BYTES_MAX) {
      weakenIfFull();
    }
  }

  @DontInline
  private static void weakenIfFull() {
    // Within another operation, some objects are half finished.
    if (Thread.holdsLock(Lane.current())) {
      return;
    }
    Lane.runExclusively(
        () -> {
          if (BYTES.get() > STRONG_BYTES_MAX) {
            weaken();
          }
        });
  }

  static void weaken() {
    long[] all = Longs.concatenate(addresses).toArray();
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
    addresses = Longs.perLane();
    BYTES.set(0);
    WeakMirrors.clearCaches();
  }

  /** Reports the address of every mirror that may be in use. */
  static void addRoots(Longs roots) {
    roots.addAll(Longs.concatenate(addresses));
    WeakMirrors.purge(roots);
  }
}
