package scifs.jvm.runtime.mirror;

import static scifs.jvm.runtime.heap.Heap.U;

import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.monitor.ThreadContext;
import scifs.jvm.runtime.type.Field;

/**
 * Shares the results of a task when it ends, which are the local objects that it returns or has
 * attached to shared ones. A program tends to read them only after all tasks have ended, so sharing
 * them on demand would leave the other processors idle.
 */
public final class Results {
  private final Footprint footprint = new Footprint();

  /** Begins to watch the stores of the current thread. */
  public Results() {
    ThreadContext.of(Thread.currentThread()).footprint = footprint;
  }

  /** Stops watching. What does not fit the heap is left to be shared on demand. */
  public void share(Object outcome) {
    ThreadContext.of(Thread.currentThread()).footprint = null;
    Heap.attempt(() -> want(outcome));
    if (Changes.mayBeUnpublished()) {
      Publication.attempt();
    }
  }

  private long want(Object outcome) {
    Origin task = Origin.ofResults();
    for (Block block : footprint.blocks) {
      if (block.mirror instanceof Object[] elements) {
        int first = block.number * Block.REFERENCES;
        for (int i = 0; i < block.bytes / Long.BYTES; i++) {
          Naming.name(elements[first + i], elements, null, task);
        }
      } else if (block.layout != null) {
        for (Field field : block.layout.fields) {
          if (field.isReference && field.isReplicated()) {
            Naming.name(U.getReference(block.mirror, field.localOffset), block.mirror, field, task);
          }
        }
      }
    }
    return Naming.name(outcome, null, null, task);
  }
}
