package scifs.jvm.runtime.mirror;

import static scifs.jvm.runtime.heap.Heap.U;

import java.lang.ref.Reference;
import java.lang.ref.SoftReference;
import java.util.ArrayList;
import java.util.List;
import scifs.jvm.runtime.Native;
import scifs.jvm.runtime.heap.Longs;

/**
 * The reference objects that this JVM has shared. The heap's collector does not follow their
 * referents, and they may have no mirror in any JVM, so this JVM clears and enqueues them. All
 * methods require the heap's lock.
 */
final class SharedReferences {
  private static final class Entry {
    final long address;
    final boolean isSoft;

    /** Null if the referent cannot be created again from the heap, and so has to be kept. */
    final Anchor anchor;

    /** The reference had no mirror at the start of the current collection. */
    boolean isSuspect;

    Entry(long address, boolean isSoft, Anchor anchor) {
      this.address = address;
      this.isSoft = isSoft;
      this.anchor = anchor;
    }
  }

  private static List<Entry> entries = new ArrayList<>();

  private SharedReferences() {}

  /** Follows the copying of a reference to the heap, before another JVM can read it. */
  static void add(Reference<?> reference, long address) {
    long slot = ReferenceFields.slotOf(address);
    Anchor anchor = ReferenceFields.anchorOf(reference);
    if (anchor != null && U.getLong(slot) == 0) {
      // The JVM may have cleared the reference although only the referent's mirror is gone.
      U.putLong(slot, Anchors.livingAddress(anchor));
    }
    long referent = U.getLong(slot);
    if (referent != 0) {
      boolean isWeak = anchor != null && anchor.address == referent;
      entries.add(new Entry(address, reference instanceof SoftReference, isWeak ? anchor : null));
    }
  }

  /** Adds the referents that the current collection must keep as roots. */
  static void startCycle(Longs roots, boolean isUrgent) {
    for (Entry entry : entries) {
      entry.isSuspect = Mirrors.peek(entry.address) == null;
      long referent = U.getLong(ReferenceFields.slotOf(entry.address));
      // A referent stays a handle if the heap was too full to share it.
      if (entry.anchor == null || entry.isSoft && !isUrgent || Exports.contains(referent)) {
        roots.add(referent);
      }
    }
  }

  /** Follows {@link Anchors#judge}. It forgets the references that are dead or cleared. */
  static void judge(Longs roots) {
    List<Entry> kept = new ArrayList<>();
    for (Entry entry : entries) {
      boolean isMarked = Native.isMarked(entry.address);
      long slot = ReferenceFields.slotOf(entry.address);
      if (!isMarked && entry.isSuspect || U.getLong(slot) == 0) {
        continue;
      }
      if (entry.anchor == null || entry.anchor.address != 0) {
        kept.add(entry);
        if (!isMarked) {
          // The reference is bound to this JVM, or was a handle during this collection.
          roots.add(entry.address);
        }
      } else if (U.getAndSetLong(null, slot, 0) != 0) {
        enqueue(entry.address, isMarked);
      }
    }
    entries = kept;
  }

  private static void enqueue(long address, boolean isMarked) {
    if (Mirrors.peek(address) instanceof Reference<?> mirror) {
      DeadReferences.add(mirror);
    } else if (isMarked) {
      DeadReferences.addAt(address);
    }
  }
}
