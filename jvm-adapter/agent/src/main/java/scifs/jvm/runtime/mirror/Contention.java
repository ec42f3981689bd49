package scifs.jvm.runtime.mirror;

import jdk.internal.vm.annotation.ForceInline;
import scifs.jvm.runtime.object.Marks;

/**
 * Remembers the objects on which another JVM has just synchronized. It is likely to do so again, so
 * their next releases publish at once, which saves it a request.
 *
 * <p>The table is a direct-mapped cache. A race on it only changes when stores are published.
 */
final class Contention {
  /** Taking a lock and releasing it are both releases. */
  private static final long EAGER_RELEASES = 2;

  private static final int ENTRIES = 256;

  /** Each entry is the address of an object plus the number of eager releases that it has left. */
  private static final long[] TABLE = new long[ENTRIES];

  private Contention() {}

  @ForceInline
  private static int indexOf(long object) {
    return Marks.mix(object) & (ENTRIES - 1);
  }

  static void note(long object) {
    TABLE[indexOf(object)] = object + EAGER_RELEASES;
  }

  @ForceInline
  static boolean isLikely(long object) {
    long releases = TABLE[indexOf(object)] - object;
    return releases > 0 && releases <= EAGER_RELEASES;
  }

  static void countRelease(long object) {
    if (isLikely(object)) {
      TABLE[indexOf(object)]--;
    }
  }
}
