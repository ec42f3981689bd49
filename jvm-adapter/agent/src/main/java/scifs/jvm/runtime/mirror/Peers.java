package scifs.jvm.runtime.mirror;

import jdk.internal.vm.annotation.ForceInline;
import jdk.internal.vm.annotation.Stable;
import scifs.jvm.runtime.type.HeapType;

/** This JVM's place among those that use the heap. */
public final class Peers {
  @Stable private static int rank;
  @Stable private static int size;
  @Stable private static boolean isLasting;

  private Peers() {}

  static void initialize(int ownRank, int ranks, boolean hasLastingHeap) {
    rank = ownRank;
    size = ranks;
    isLasting = hasLastingHeap;
    if (isLasting) {
      HeapType.traceReferents();
    }
  }

  @ForceInline
  static int rank() {
    return rank;
  }

  /** Returns the number of this job's JVMs that answer requests. */
  static int answering() {
    return isLasting || size == 1 ? 0 : size;
  }

  /** Returns whether the heap may outlive this JVM, so that it must not depend on it. */
  @ForceInline
  static boolean isLasting() {
    return isLasting;
  }

  /** Returns whether other JVMs may use the heap. */
  @ForceInline
  public static boolean exist() {
    return size > 1 || isLasting;
  }
}
