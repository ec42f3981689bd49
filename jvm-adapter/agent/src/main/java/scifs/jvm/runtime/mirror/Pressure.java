package scifs.jvm.runtime.mirror;

import static scifs.jvm.runtime.heap.Heap.U;

import java.lang.ref.SoftReference;
import jdk.internal.vm.annotation.DontInline;
import jdk.internal.vm.annotation.ForceInline;
import scifs.jvm.runtime.Native;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.heap.ServiceThread;
import scifs.jvm.runtime.heap.Twins;
import scifs.jvm.runtime.object.Jdk;

/**
 * Lets shared data exceed the JVM's heap.
 *
 * <p>If the mirrors take up too much of it, they are evicted. If the JVM's heap stays nearly full,
 * the JVM starts to <em>spill</em>: it shares everything that the shared heap reaches, so that this
 * can be evicted too.
 *
 * <p>The twins of an evicted mirror are outside the JVM's heap, and stay until the JVM has
 * collected the mirror. Its collector does not know about them, so too many twins cause a
 * collection.
 */
public final class Pressure {
  private static final long MAX_BYTES = Runtime.getRuntime().maxMemory();
  private static final long FULL_BYTES = MAX_BYTES / 10 * 6;

  /**
   * Threads keep allocating until the objects that they store to are shared, which takes a while.
   */
  private static final long HEADROOM_BYTES = 512 << 20;

  private static final long SPILL_BYTES =
      Math.max(MAX_BYTES / 6, Math.min(FULL_BYTES, MAX_BYTES - HEADROOM_BYTES));

  /** Sharing a table takes this much of the JVM's heap for each of its elements. */
  private static final int BYTES_PER_NAME = 100;

  /** With fewer handles, a collection of the shared heap is unlikely to free much. */
  private static final int COLLECTED_HANDLES_MIN = 1000;

  /** Without a limit, a single JVM would never publish the objects that it has named. */
  private static final int WANTED_MAX = 4096;

  /** While the JVM spills, the size of what a wanted object reaches is unknown. */
  private static final int WANTED_MAX_IF_SPILLING = 16;

  /** The most references that a spilling JVM loads at once, however large its heap is. */
  private static final int LOADED_MAX = 4096;

  /** The launcher leaves this much of the machine's memory for twins, in its {@code memory.rs}. */
  private static final long TWIN_BYTES_MAX = MAX_BYTES / 3;

  /** Twins that threads still use must not cause one collection after another. */
  private static final long TWIN_GROWTH_BYTES_MIN = MAX_BYTES / 8;

  /** The JVM sets this static field to the current time in each of its collections. */
  private static final long CLOCK = Jdk.offset(SoftReference.class, "clock");

  /** A collection that finds enough room is not repeated for this many times its duration. */
  private static final int QUIET_PER_COLLECTION_TIME = 20;

  /** The clock at the latest measurement. */
  private static volatile long measuredClock;

  private static long quietUntil = System.nanoTime();

  private static volatile boolean isSpilling;

  /** The heap was this full after a relief. Another one must wait until it has grown further. */
  private static long floorBytes;

  /** The length of the latest large table. A race on it only changes when the JVM spills. */
  private static int tableLength;

  private static volatile long twinLimitBytes = TWIN_BYTES_MAX;

  private Pressure() {}

  private static long usedBytes() {
    Runtime runtime = Runtime.getRuntime();
    return runtime.totalMemory() - runtime.freeMemory();
  }

  /** Returns whether an allocation would nearly fill the JVM's heap, counting its garbage. */
  public static boolean isShortOfRoom(long bytes) {
    measure();
    return bytes > FULL_BYTES - usedBytes();
  }

  /** Returns whether an allocation leaves the JVM far from spilling, even counting its garbage. */
  public static boolean hasRoomToSpare(long bytes) {
    return !isSpilling && bytes < SPILL_BYTES / 3 - usedBytes();
  }

  @ForceInline
  public static boolean isSpilling() {
    return isSpilling;
  }

  /** Returns whether so many shared objects of up to a size might not fit the heap at once. */
  public static boolean areTooManyToLoad(int count, long bytesEach) {
    return isSpilling && (count > LOADED_MAX || count * bytesEach > MAX_BYTES / 6);
  }

  /** Follows the creation of a collection's large table, after which it will grow further. */
  public static void measureForTable(int length) {
    // Making room may wait for the collector, which uses the JDK's collections too.
    if (Thread.currentThread() instanceof ServiceThread || Thread.holdsLock(Referents.class)) {
      return;
    }
    tableLength = length;
    quietUntil = System.nanoTime();
    measure();
  }

  /** Makes room if the JVM's heap was nearly full after its latest collection. */
  public static void measure() {
    if (clock() != measuredClock && !Thread.holdsLock(Heap.LOCK)) {
      makeRoomIfFull();
    }
  }

  @DontInline
  private static synchronized void makeRoomIfFull() {
    long limit = Math.max(limitBytes(), floorBytes + (MAX_BYTES - floorBytes) / 8);
    long start = System.nanoTime();
    // On a busy machine, a quiet time can be long enough for a thread to fill the heap. It
    // therefore also ends when half of the room is gone.
    boolean isQuiet = start - quietUntil < 0 && usedBytes() < (floorBytes + MAX_BYTES) / 2;
    if (clock() != measuredClock && !isQuiet && usedBytes() >= limit) {
      System.gc();
      if (usedBytes() < limit) {
        long now = System.nanoTime();
        quietUntil = now + QUIET_PER_COLLECTION_TIME * (now - start);
      }
      long deathsBefore = Anchors.deaths();
      if (usedBytes() >= limit && mayGainFromCollection()) {
        Native.collect(false);
        System.gc();
      }
      // A weak map drops the values of its dead keys only when it is next used.
      boolean mayShrink = Anchors.deaths() != deathsBefore && usedBytes() < FULL_BYTES;
      if (usedBytes() >= limit && !mayShrink) {
        spill();
        collectEvicted();
      }
      floorBytes = usedBytes();
    }
    // Until here, other threads that measure wait instead of allocating.
    measuredClock = clock();
  }

  @ForceInline
  private static long clock() {
    return U.getLong(SoftReference.class, CLOCK);
  }

  private static long limitBytes() {
    if (isSpilling) {
      return FULL_BYTES;
    }
    return Math.min(
        SPILL_BYTES, Math.max(MAX_BYTES / 6, MAX_BYTES - 2L * BYTES_PER_NAME * tableLength));
  }

  /**
   * Handles, classes with static fields and the values of weak keys stay until the shared heap has
   * been collected. Spilling never ends, so any chance to avoid it is worth a collection.
   */
  private static boolean mayGainFromCollection() {
    if (!isSpilling) {
      return true;
    }
    synchronized (Heap.LOCK) {
      return Anchors.exist() || Exports.retainedHandles().length >= COLLECTED_HANDLES_MIN;
    }
  }

  private static void spill() {
    if (!isSpilling) {
      Native.warn(
          "scifs: "
              + Heap.jvmName()
              + " is short of memory, and moves its data to the shared heap from now on, which is"
              + " slower; raise -Xmx if its machine has room");
    }
    isSpilling = true;
    synchronized (Heap.LOCK) {
      Demand.wantAll();
      for (long address : Exports.retainedHandles()) {
        Naming.wantHandle(address);
      }
    }
    do {
      Eviction.evictAll();
    } while (Naming.wantedCount() > 0);
  }

  /** Operations that add mirrors call this before they take the heap's lock. */
  @ForceInline
  public static void relieve() {
    measure();
    boolean hasManyWanted =
        Naming.wantedCount() > (isSpilling ? WANTED_MAX_IF_SPILLING : WANTED_MAX);
    if (hasManyWanted || hasManyMirrors() || hasManyTwins()) {
      relieveSlowly();
    }
  }

  private static boolean hasManyMirrors() {
    return Mirrors.bytes() > (isSpilling ? MAX_BYTES / 6 : MAX_BYTES / 3);
  }

  private static boolean hasManyTwins() {
    return Twins.usedBytes() > twinLimitBytes;
  }

  /** Frees the evicted mirrors that no thread uses, and their twins. */
  private static void collectEvicted() {
    System.gc();
    synchronized (Heap.LOCK) {
      WeakMirrors.purge();
      twinLimitBytes = Math.max(TWIN_BYTES_MAX, Twins.usedBytes() + TWIN_GROWTH_BYTES_MIN);
    }
  }

  @DontInline
  private static void relieveSlowly() {
    // Within another operation, some objects are half finished.
    if (Thread.holdsLock(Heap.LOCK)) {
      return;
    }
    Publication.run();
    synchronized (Pressure.class) {
      if (hasManyMirrors() || hasManyTwins()) {
        Eviction.evictAll();
      }
      // The eviction has freed the twins of the mirrors that the JVM had collected anyway.
      if (hasManyTwins()) {
        collectEvicted();
      }
    }
  }
}
