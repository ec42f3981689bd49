package scifs.jvm.runtime.mirror;

import java.util.ArrayList;
import java.util.List;
import scifs.jvm.runtime.monitor.ThreadContext;
import scifs.jvm.runtime.type.StaticFields;

/** The first blocks that a stand-in's task has made dirty. Its {@link Results} start there. */
final class Footprint {
  /** A task that changes more blocks works in place. */
  private static final int BLOCKS_MAX = 32;

  final List<Block> blocks = new ArrayList<>();

  /** Follows the current thread's store to a block that was clean. */
  static void afterStore(Object mirror, long address, int number) {
    if (ThreadContext.of(Thread.currentThread()).footprint instanceof Footprint footprint) {
      footprint.add(mirror, address, number);
    }
  }

  private void add(Object mirror, long address, int number) {
    if (blocks.size() == BLOCKS_MAX || mirror instanceof StaticFields) {
      return;
    }
    for (Block known : blocks) {
      if (known.address == address && known.number == number) {
        return;
      }
    }
    blocks.add(new Block(mirror, address, number));
  }
}
