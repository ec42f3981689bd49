package scifs.jvm.runtime.mirror;

import java.lang.ref.Reference;
import java.util.HashMap;
import java.util.Iterator;
import java.util.Map;
import scifs.jvm.runtime.Native;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.heap.Longs;
import scifs.jvm.runtime.heap.Stamps;
import scifs.jvm.runtime.object.WeakHandle;

/**
 * The weak references into the shared heap: an {@link Anchor} for each address of a referent.
 *
 * <p>An anchor dies in the collection that does not mark its address. All JVMs must come to the
 * same result, so a collection first <em>seals</em> the anchors. From then on, a thread that asks
 * about an unmarked referent waits for the verdict, because it could make that reachable again.
 *
 * <p>A handle exists only in this JVM, whose own collector decides when it dies.
 */
final class Anchors {
  private static final Map<Long, Anchor> BY_ADDRESS = new HashMap<>();

  private static boolean isSealed;

  /** Only the collector's thread changes this. */
  private static volatile long deaths;

  private Anchors() {}

  /** Returns the number of anchors that have died so far. */
  static long deaths() {
    return deaths;
  }

  /** Returns the anchor for an address that has a mirror. */
  static Anchor at(long address) {
    synchronized (Heap.LOCK) {
      Anchor anchor = BY_ADDRESS.get(address);
      if (anchor == null) {
        anchor = new Anchor();
        add(anchor, address);
      }
      return anchor;
    }
  }

  /** Returns whether the referent still exists. Its mirror must have been collected before. */
  static boolean isAlive(Anchor anchor) {
    if (anchor.address == 0) {
      return false;
    }
    while (true) {
      synchronized (Heap.LOCK) {
        long address = livingAddress(anchor);
        if (!isUndecided(address)) {
          return address != 0;
        }
      }
      if (Thread.holdsLock(Heap.LOCK)) {
        return true;
      }
      Native.awaitCollection();
    }
  }

  /** Has a reference that the JVM has cleared enqueued as soon as its referent is dead. */
  static void defer(Reference<?> reference, Anchor anchor) {
    synchronized (Heap.LOCK) {
      if (livingAddress(anchor) != 0) {
        anchor.deferred.add(new WeakHandle(reference));
      } else {
        DeadReferences.add(reference);
      }
    }
  }

  // The remaining methods require the heap's lock.

  static void add(Anchor anchor, long address) {
    BY_ADDRESS.put(address, anchor);
    anchor.address = address;
  }

  static boolean contains(long address) {
    return BY_ADDRESS.containsKey(address);
  }

  static boolean exist() {
    return !BY_ADDRESS.isEmpty();
  }

  /** Returns the address of a referent that can get a new mirror, or zero. */
  static long livingAddress(Anchor anchor) {
    long address = anchor.address;
    return address == 0 || Stamps.isHandle(Stamps.at(address)) ? 0 : address;
  }

  /** Returns whether a thread must wait for the end of the collection to learn the verdict. */
  static boolean isUndecided(long address) {
    return isSealed && address != 0 && !Native.isMarked(address);
  }

  static void setSealed(boolean value) {
    isSealed = value;
  }

  static void startCycle() {
    for (Anchor anchor : BY_ADDRESS.values()) {
      anchor.isSuspect = Mirrors.peek(anchor.address) == null;
      Iterator<WeakHandle> references = anchor.deferred.iterator();
      while (references.hasNext()) {
        if (references.next().refersTo(null)) {
          references.remove();
        }
      }
    }
  }

  /** Lets the anchors of unmarked suspects die. The addresses of all others stay valid. */
  static void judge(Longs roots) {
    Iterator<Anchor> anchors = BY_ADDRESS.values().iterator();
    while (anchors.hasNext()) {
      Anchor anchor = anchors.next();
      if (Native.isMarked(anchor.address)) {
        continue;
      }
      if (!anchor.isSuspect) {
        // The object was a handle during this collection, and those are withheld from the roots.
        roots.add(anchor.address);
        continue;
      }
      anchors.remove();
      anchor.address = 0;
      deaths++;
      for (WeakHandle handle : anchor.deferred) {
        if (handle.get() instanceof Reference<?> reference) {
          DeadReferences.add(reference);
        }
      }
      anchor.deferred.clear();
    }
  }
}
