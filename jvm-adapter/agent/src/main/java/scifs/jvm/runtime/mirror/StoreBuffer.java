package scifs.jvm.runtime.mirror;

import static scifs.jvm.runtime.heap.Heap.U;

import java.lang.ref.Reference;
import java.util.concurrent.TimeUnit;
import jdk.internal.vm.annotation.ForceInline;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.heap.Lane;
import scifs.jvm.runtime.heap.Pins;
import scifs.jvm.runtime.monitor.Releases;
import scifs.jvm.runtime.monitor.ThreadContext;
import scifs.jvm.runtime.object.Addresses;
import scifs.jvm.runtime.object.SharedObject;
import scifs.jvm.runtime.type.Field;
import scifs.jvm.runtime.type.Shape;

/**
 * Saves a thread the promotion of objects that it soon replaces, such as the temporaries and
 * counters in its own task.
 *
 * <p>While a thread stores new objects at a high rate without synchronizing, it keeps simple ones
 * that overwrite one of its earlier stores here, where they stay local. The slot in the heap gets
 * {@link Flags}. The thread drains the buffer before a release ({@link Releases}), when another
 * thread wants a value, and periodically.
 */
public final class StoreBuffer implements Runnable {
  /** The thread decides whether to buffer after each window of this many stores. */
  private static final int WINDOW_STORES = 256;

  /** If a window takes longer, promotion is a negligible part of the thread's time. */
  private static final long WINDOW_NANOS_MAX = TimeUnit.MILLISECONDS.toNanos(5);

  private static final long DRAIN_INTERVAL_NANOS = TimeUnit.MILLISECONDS.toNanos(50);
  private static final int PATIENCE_MAX = 4096;
  private static final int VALUE_DEPTH_MAX = 3;
  private static final int CAPACITY_MIN = 64;
  private static final int CAPACITY_MAX = 1 << 17;

  /** A slot in which the thread has stored. Holder and value are null unless one is buffered. */
  static final class Entry {
    final long slot;
    Object holder;
    Object value;

    Entry(long slot) {
      this.slot = slot;
    }
  }

  /** A hash table with linear probing, which is null while the thread does not buffer. */
  private Entry[] table;

  private int size;

  /** The fast windows that precede buffering. It grows each time that buffering does not pay. */
  private int patience = 1;

  private int fastWindows;
  private int storesInWindow;
  private long windowStart;
  private long lastDrain;

  // What has happened since the thread began to buffer.
  private long stores;
  private long saved;
  private boolean isContended;

  /** A promotion may itself store and synchronize, on the adapter's behalf. */
  private boolean isDraining;

  private StoreBuffer() {}

  private static StoreBuffer current() {
    ThreadContext context = ThreadContext.of(Thread.currentThread());
    if (context.storeBuffer == null) {
      context.storeBuffer = new StoreBuffer();
    }
    return (StoreBuffer) context.storeBuffer;
  }

  /** Precedes a plain store, and returns whether the buffer has taken its place. */
  @ForceInline
  public static boolean offer(Object holder, long slot, Object value) {
    if (value != null && Addresses.find(value) == 0) {
      return current().accept(holder, slot, value);
    }
    if (Releases.isAnyThreadBuffering()) {
      current().forget(slot);
    }
    return false;
  }

  /** Returns what the current thread has buffered for a slot, or null. */
  static Object valueAt(long slot) {
    Entry[] table = current().table;
    Entry entry = table == null ? null : table[indexOf(table, slot)];
    return entry == null ? null : entry.value;
  }

  /** Returns the index of a slot's entry, or of the gap where that belongs. */
  private static int indexOf(Entry[] table, long slot) {
    int mask = table.length - 1;
    int index = (int) ((slot * 0x9E3779B97F4A7C15L) >>> 40) & mask;
    while (table[index] != null && table[index].slot != slot) {
      index = (index + 1) & mask;
    }
    return index;
  }

  private void forget(long slot) {
    Entry entry = table == null ? null : table[indexOf(table, slot)];
    if (entry != null && entry.value != null) {
      entry.holder = null;
      entry.value = null;
      saved++;
    }
  }

  private boolean accept(Object holder, long slot, Object value) {
    storesInWindow++;
    if (storesInWindow >= WINDOW_STORES && !isInAdapter()) {
      endWindow();
    }
    if (table == null || isDraining) {
      return false;
    }
    stores++;
    Entry entry = table[indexOf(table, slot)];
    if (entry == null) {
      // The first store is never buffered, because it may be the only one.
      add(slot);
      return false;
    }
    if (!isSimple(value, VALUE_DEPTH_MAX)) {
      forget(slot);
      return false;
    }
    long reference = U.getLong(slot);
    boolean isOwn;
    if (entry.value != null) {
      saved++;
      isOwn = Flags.of(reference) == Flags.BUFFERED;
    } else if (isReadLocally(holder, slot) || isInAdapter()) {
      return false;
    } else {
      isOwn =
          Flags.of(reference) == 0
              && U.compareAndSetLong(null, slot, reference, reference | Flags.BUFFERED);
    }
    if (!isOwn) {
      forget(slot);
      isContended = true;
      run();
      return false;
    }
    entry.holder = holder;
    entry.value = value;
    return true;
  }

  /**
   * Returns whether an object can never lead to a local array. A drain can happen wherever the JVM
   * loads a class, but a loop may assume that its local arrays stay local.
   */
  private static boolean isSimple(Object value, int depth) {
    if (value instanceof String) {
      return true;
    }
    if (!(value instanceof SharedObject) || depth == 0) {
      return false;
    }
    Shape shape = Shape.of(value.getClass());
    for (Field field : shape.layout().fields) {
      if (field.isReference) {
        // A final field that is null may not have been assigned yet.
        Object part = field.isFinal ? U.getReference(value, field.localOffset) : null;
        if (part == null || !(Addresses.isShared(part) || isSimple(part, depth - 1))) {
          return false;
        }
      }
    }
    return !shape.isBound && shape.customization == null;
  }

  /** The loads of some fields use the mirror's copy without looking at the slot. */
  private static boolean isReadLocally(Object holder, long slot) {
    if (holder instanceof Object[]) {
      return false;
    }
    Field field = Shape.fieldAt(holder, slot);
    return field.isFinal || field.isCopied;
  }

  /** Draining then would start a promotion in the middle of another. */
  private boolean isInAdapter() {
    return isDraining || Thread.holdsLock(Lane.current());
  }

  private void add(long slot) {
    if (size == table.length / 2) {
      if (table.length == CAPACITY_MAX) {
        return;
      }
      Entry[] larger = new Entry[2 * table.length];
      for (Entry entry : table) {
        if (entry != null) {
          larger[indexOf(larger, entry.slot)] = entry;
        }
      }
      table = larger;
    }
    table[indexOf(table, slot)] = new Entry(slot);
    size++;
  }

  private void endWindow() {
    long now = System.nanoTime();
    boolean isFast = now - windowStart < WINDOW_NANOS_MAX;
    if (table == null) {
      fastWindows += isFast ? 1 : 0;
      if (fastWindows >= patience && Pins.hasLazyPages()) {
        start();
      }
    } else if (!isFast) {
      run();
    } else if (now - lastDrain > DRAIN_INTERVAL_NANOS) {
      drain();
      if (isContended || !hasPaid()) {
        stop();
      }
    }
    storesInWindow = 0;
    windowStart = System.nanoTime();
  }

  private void start() {
    table = new Entry[CAPACITY_MIN];
    size = 0;
    stores = 0;
    saved = 0;
    isContended = false;
    lastDrain = System.nanoTime();
    Releases.countBuffering(1);
  }

  private boolean hasPaid() {
    return saved > stores / 4;
  }

  private void stop() {
    table = null;
    fastWindows = 0;
    patience = hasPaid() && !isContended ? 1 : Math.min(4 * patience, PATIENCE_MAX);
    Releases.countBuffering(-1);
  }

  /** Drains the buffer and stops buffering. */
  @Override
  public void run() {
    if (table != null && !isInAdapter()) {
      drain();
      stop();
    }
  }

  private void drain() {
    isDraining = true;
    try {
      for (Entry entry : table) {
        if (entry != null && entry.value != null) {
          store(entry);
        }
      }
    } catch (OutOfMemoryError e) {
      // The program has gone on as if the store had succeeded, and cannot handle its failure.
      throw Heap.fail("cannot share an object that has been stored: " + e.getMessage());
    } finally {
      isDraining = false;
    }
    lastDrain = System.nanoTime();
  }

  private void store(Entry entry) {
    Object value = entry.value;
    long address = Promotion.share(value, entry.holder, entry.slot);
    long flags = Flags.of(U.getLong(entry.slot));
    // Without flags, the slot has a later store of another thread.
    if (flags != 0) {
      U.putLong(entry.slot, address);
      Exports.onPublished(value);
    }
    isContended |= flags != Flags.BUFFERED;
    Reference.reachabilityFence(value);
    entry.holder = null;
    entry.value = null;
  }
}
