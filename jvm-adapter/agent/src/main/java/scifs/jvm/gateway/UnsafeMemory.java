package scifs.jvm.gateway;

import java.lang.ref.Reference;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import scifs.jvm.job.Job;
import scifs.jvm.patch.Intercept;
import scifs.jvm.runtime.heap.Heap;

/**
 * Puts the memory of {@code sun.misc.Unsafe} into the shared heap. Programs keep its addresses in
 * ordinary fields, so they must be valid in every JVM.
 */
public final class UnsafeMemory {
  private static volatile Map<Long, Memory> allocated;

  private UnsafeMemory() {}

  @SuppressWarnings("unchecked")
  private static Map<Long, Memory> allocated() {
    if (allocated == null) {
      allocated = (Map<Long, Memory>) Job.shared("unsafe memory", new ConcurrentHashMap<>());
    }
    return allocated;
  }

  public static boolean isShared(Object unsafe, long bytes) {
    return Gateway.isActive() && bytes > 0;
  }

  @Intercept(value = "sun/misc/Unsafe.allocateMemory", when = "isShared")
  public static long allocate(Object unsafe, long bytes) {
    Memory memory = new Memory(bytes);
    allocated().put(memory.address, memory);
    return memory.address;
  }

  public static boolean isInHeap(Object unsafe, long address) {
    return Gateway.isActive() && (address == 0 || Heap.contains(address));
  }

  @Intercept(value = "sun/misc/Unsafe.freeMemory", when = "isInHeap")
  public static void free(Object unsafe, long address) {
    allocated().remove(address);
  }

  @Intercept(value = "sun/misc/Unsafe.reallocateMemory", when = "isInHeap")
  public static long reallocate(Object unsafe, long address, long bytes) {
    if (bytes < 0) {
      throw new IllegalArgumentException();
    }
    long moved = bytes == 0 ? 0 : allocate(unsafe, bytes);
    Memory old = allocated().remove(address);
    if (old != null && moved != 0) {
      Heap.U.copyMemory(address, moved, Math.min(bytes, old.bytes));
    }
    Reference.reachabilityFence(old);
    return moved;
  }
}
