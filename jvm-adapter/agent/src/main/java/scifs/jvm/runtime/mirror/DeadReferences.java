package scifs.jvm.runtime.mirror;

import java.lang.ref.Reference;
import java.util.ArrayList;
import java.util.List;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.heap.Longs;

/** The references that wait for the {@link Enqueuer}. All methods require the heap's lock. */
final class DeadReferences {
  private static final List<Reference<?>> REFERENCES = new ArrayList<>();
  private static final Longs PINNED = new Longs();
  private static Thread consumer;

  private DeadReferences() {}

  /** Sets the thread that is unparked for each reference. */
  static void setConsumer(Thread thread) {
    consumer = thread;
  }

  static void add(Reference<?> reference) {
    REFERENCES.add(reference);
    Heap.U.unpark(consumer);
  }

  /** Adds a shared reference that has no mirror. */
  static void addAt(long address) {
    Roots.pin(address);
    PINNED.add(address);
    Heap.U.unpark(consumer);
  }

  /** Returns null if there is none. */
  static Reference<?> take() {
    return REFERENCES.isEmpty() ? null : REFERENCES.remove(REFERENCES.size() - 1);
  }

  /** Returns the pinned address of a reference without a mirror, or zero if there is none. */
  static long takeAddress() {
    return PINNED.size() == 0 ? 0 : PINNED.removeLast();
  }
}
