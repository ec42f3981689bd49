package scifs.jvm.runtime.mirror;

import static scifs.jvm.runtime.heap.Heap.U;

import java.lang.ref.Reference;
import scifs.jvm.runtime.object.Jdk;
import scifs.jvm.runtime.object.States;

/**
 * A {@link WeakTable} in many parts, so that threads which create references do not wait for each
 * other. The monitor of a stripe guards it. Any thread may need that monitor at any time, so its
 * holder takes no other lock.
 */
final class WeakStripes<E extends Reference<?>> {
  private static final int INDEX_BITS = 6;
  static final int COUNT = 1 << INDEX_BITS;

  /** The highest bits of a key select the stripe, because the lowest ones select the bucket. */
  private static final int INDEX_SHIFT = States.KEY_BITS - INDEX_BITS;

  private static final long THREAD_ID = Jdk.offset(Thread.class, "tid");

  static final class Stripe<E extends Reference<?>> extends WeakTable<E> {
    private final int index;
    private int lastNumber;

    private Stripe(int index) {
      this.index = index;
    }

    /** Returns a hash that belongs to this stripe, and that fits the key of an instance. */
    int newHash() {
      lastNumber = (lastNumber + 1) % (1 << INDEX_SHIFT);
      return index << INDEX_SHIFT | lastNumber;
    }
  }

  private final Stripe<?>[] stripes = new Stripe<?>[COUNT];

  WeakStripes() {
    for (int index = 0; index < COUNT; index++) {
      stripes[index] = new Stripe<E>(index);
    }
  }

  @SuppressWarnings("unchecked")
  Stripe<E> at(int index) {
    return (Stripe<E>) stripes[index];
  }

  Stripe<E> ofHash(int hash) {
    return at((hash >>> INDEX_SHIFT) % COUNT);
  }

  /** Returns the stripe for the entries whose hash the current thread is free to choose. */
  Stripe<E> ofThread() {
    return at((int) (U.getLong(Thread.currentThread(), THREAD_ID) % COUNT));
  }
}
