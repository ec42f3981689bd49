package scifs.jvm.runtime.mirror;

import static scifs.jvm.runtime.heap.Heap.U;

import java.lang.ref.SoftReference;
import scifs.jvm.runtime.heap.Longs;
import scifs.jvm.runtime.mirror.WeakStripes.Stripe;
import scifs.jvm.runtime.object.Jdk;
import scifs.jvm.runtime.object.WeakHandle;

/**
 * Lists this JVM's soft references. They keep shared objects alive until a collection is urgent.
 */
final class SoftReferences {
  private static final long TIMESTAMP = Jdk.offset(SoftReference.class, "timestamp");

  /** The JVM clears a soft reference that was last used so many milliseconds ago. */
  private static final long LONG_AGO = Long.MIN_VALUE / 2;

  private static final WeakStripes<WeakHandle> STRIPES = new WeakStripes<>();

  private SoftReferences() {}

  static void add(SoftReference<?> reference) {
    Stripe<WeakHandle> stripe = STRIPES.ofThread();
    synchronized (stripe) {
      stripe.add(new WeakHandle(reference), stripe.newHash());
    }
  }

  /**
   * Makes the JVM's next collection treat all soft references as weak ones. Even a local referent
   * can lead to mirrors.
   */
  static void expire() {
    for (int index = 0; index < WeakStripes.COUNT; index++) {
      expire(STRIPES.at(index));
    }
  }

  private static void expire(Stripe<WeakHandle> stripe) {
    synchronized (stripe) {
      for (int i = 0; i < stripe.size(); i++) {
        if (stripe.at(i).get() instanceof SoftReference<?> reference) {
          U.putLong(reference, TIMESTAMP, LONG_AGO);
        }
      }
    }
  }

  /** Adds the shared referents as roots. Requires the heap's lock. */
  static void addReferents(Longs roots) {
    for (int index = 0; index < WeakStripes.COUNT; index++) {
      addReferents(STRIPES.at(index), roots);
    }
  }

  private static void addReferents(Stripe<WeakHandle> stripe, Longs roots) {
    synchronized (stripe) {
      for (int i = 0; i < stripe.size(); i++) {
        Anchor anchor = ReferenceFields.anchorOf(stripe.at(i).get());
        if (anchor != null && anchor.address != 0) {
          roots.add(Anchors.livingAddress(anchor));
        }
      }
    }
  }
}
