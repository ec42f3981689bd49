package scifs.jvm.runtime.mirror;

import static scifs.jvm.runtime.heap.Heap.U;

import jdk.internal.vm.annotation.DontInline;
import jdk.internal.vm.annotation.ForceInline;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.heap.ServiceThread;
import scifs.jvm.runtime.heap.Stamps;
import scifs.jvm.runtime.monitor.Epochs;
import scifs.jvm.runtime.monitor.Progress;
import scifs.jvm.runtime.monitor.ThreadContext;
import scifs.jvm.runtime.monitor.Visibility;

/**
 * Implements release consistency between JVMs. Only synchronization on a shared object counts.
 *
 * <p>A release normally publishes nothing. It leaves a promise among the object's {@link Stamps},
 * which costs little more than the JVM's own instruction. If another JVM acquires the object, it
 * asks for the promised publication, and then refreshes the mirrors that the log names.
 *
 * <p>In a <em>lasting</em> heap, which may outlive this JVM, every release publishes.
 */
public final class Coherence {
  // The demands for a round of flags. The second includes the first.
  private static final long CHANGED_FLAGS = 0;
  private static final long TOUCHED_FLAGS = 1;

  private static final long ROUND_NANOS_MAX = 1_000_000_000;
  private static final int CATCH_UPS_MAX = 8;
  private static final int ATTEMPTS_BEFORE_RESERVING = 2;
  private static final long RESERVATION_POLL_NANOS = 500_000;
  private static final long RESERVATION_NANOS_MAX = 1_000_000_000;

  /** For each rank, an epoch up to which this JVM has seen what that has promised. */
  private static long[] fulfilled;

  /** For each rank, the lock of the one thread that is redeeming its promises. */
  private static Object[] redeemers;

  private static Rounds flagRounds;

  private Coherence() {}

  static void initialize() {
    fulfilled = new long[Peers.answering()];
    redeemers = new Object[fulfilled.length];
    for (int rank = 0; rank < redeemers.length; rank++) {
      redeemers[rank] = new Object();
    }
    flagRounds = new Rounds();
    new OfMonitors().install();
  }

  private static final class OfMonitors extends Visibility {
    @Override
    protected void acquire(long object) {
      Coherence.acquire(object);
    }

    @Override
    protected void release(long object) {
      Coherence.release(object);
    }

    @Override
    protected void publish() {
      try {
        if (needsPublication()) {
          Publication.runIfPossible();
        }
      } catch (OutOfMemoryError | StackOverflowError e) {
        // The thread must still be woken. Its acquire then asks for the stores, or gets the error.
      }
    }

    @Override
    protected void advance() {
      Publication.attempt();
    }
  }

  /** Returns the object that stands for raw memory in acquires and releases. */
  public static long rawMemory() {
    return ChangeLog.address();
  }

  @ForceInline
  private static long nextPromise() {
    return Stamps.promise(Peers.rank(), Epochs.current() + 1);
  }

  /** Returns whether this JVM has seen everything that a stamp stands for. */
  @ForceInline
  static boolean isSatisfied(long stamp) {
    if (stamp >= 0) {
      return stamp <= Refreshes.applied();
    }
    int other = Stamps.rankOf(stamp);
    return !Peers.isLasting()
        && (other == Peers.rank() || Stamps.epochOf(stamp) <= fulfilledBy(other));
  }

  @ForceInline
  private static long fulfilledBy(int other) {
    long epoch = fulfilled[other];
    U.loadFence();
    return epoch;
  }

  /** Follows the read or the lock with which a thread synchronizes on the object at an address. */
  @ForceInline
  public static void acquire(long object) {
    if (!isSatisfied(Stamps.at(object))) {
      acquireSlowly(object);
    }
  }

  @DontInline
  private static void acquireSlowly(long object) {
    long stamp = Stamps.at(object);
    if (Stamps.isHandle(stamp)) {
      Requests.askForObject(Stamps.rankOf(stamp), object);
      stamp = Stamps.at(object);
    }
    // Code under the lock should not wait for another JVM, and does not synchronize with one.
    if (!Thread.holdsLock(Heap.LOCK)) {
      satisfy(stamp);
    }
  }

  /** Follows an atomic update, which may have taken a lock and so must not throw. */
  @ForceInline
  public static void acquireAfterUpdate(long object) {
    if (!isSatisfied(Stamps.at(object))) {
      acquireOrFail(object);
    }
  }

  @DontInline
  private static void acquireOrFail(long object) {
    try {
      acquireSlowly(object);
    } catch (OutOfMemoryError e) {
      throw ServiceThread.fail("a thread could not complete an atomic operation", e);
    }
  }

  private static void satisfy(long stamp) {
    if (isSatisfied(stamp)) {
      return;
    }
    ThreadContext.ownActivity().countExchange();
    Progress progress = ThreadContext.beginStall();
    try {
      if (stamp < 0) {
        redeem(stamp);
      } else {
        catchUpWithPosition(stamp);
      }
    } finally {
      progress.endStall();
    }
  }

  /** The workers of a pool often find the same promise, and one request serves them all. */
  private static void redeem(long promise) {
    int rank = Stamps.rankOf(promise);
    synchronized (redeemers[rank]) {
      if (isSatisfied(promise)) {
        return;
      }
      Requests.askForPublication(rank, Stamps.epochOf(promise));
      synchronized (Heap.LOCK) {
        long epoch = ChangeLog.publishedEpoch(rank);
        Refreshes.applyUpTo(ChangeLog.tail());
        fulfilled[rank] = Math.max(epoch, Stamps.epochOf(promise));
      }
    }
  }

  private static void catchUpWithPosition(long position) {
    synchronized (Heap.LOCK) {
      if (isSatisfied(position)) {
        return;
      }
      if (position > ChangeLog.takeTail()) {
        // The JVM that has left the stamp holds the log until it has written its entries.
        ChangeLog.lock();
        ChangeLog.unlock();
      }
      Refreshes.applyUpTo(ChangeLog.tail());
    }
  }

  /** Refreshes the mirrors with everything that has been published. */
  public static void catchUp() {
    if (Peers.exist() && ChangeLog.tail() != Refreshes.applied()) {
      synchronized (Heap.LOCK) {
        Refreshes.applyUpTo(ChangeLog.tail());
      }
    }
  }

  /**
   * Serves a thread that may be polling a plain field. MALLET, for one, waits like that for its
   * workers, and then expects to see everything that they have stored before the flag.
   */
  public static void catchUpWithFlags(boolean followsHandover) {
    if (!Peers.exist() || Thread.holdsLock(Heap.LOCK)) {
      return;
    }
    long demand = followsHandover ? TOUCHED_FLAGS : CHANGED_FLAGS;
    // A lasting heap needs no requests. Joining fails if this thread is interrupted, or if a
    // debugger has suspended the one that runs the round.
    if (Peers.isLasting() || !flagRounds.join(demand, ROUND_NANOS_MAX, Coherence::exchangeFlags)) {
      exchangeFlags(demand);
    }
  }

  private static boolean exchangeFlags(long demand) {
    for (int other = 0; other < Peers.answering(); other++) {
      if (other != Peers.rank()) {
        Requests.askForFlags(other, demand == TOUCHED_FLAGS);
      }
    }
    // A refresh can read a flag of a publication that is running, whose other blocks are not named
    // yet. JVMs that publish all the time must not keep this thread here for ever, though.
    for (int i = 0; i < CATCH_UPS_MAX; i++) {
      catchUp();
      int publisher = ChangeLog.findPublisher(Peers.answering());
      if (publisher >= 0 && publisher != Peers.rank()) {
        Requests.askForFlags(publisher, false);
      } else if (ChangeLog.tail() == Refreshes.applied()) {
        break;
      }
    }
    return true;
  }

  /** Returns what another JVM must catch up to in order to see all that this one has published. */
  public static long position() {
    return Refreshes.applied();
  }

  /** Returns the latest promise that this JVM has kept. A later {@link #position} covers it. */
  public static long keptPromise() {
    return Stamps.promise(Peers.rank(), Publication.publishedEpoch());
  }

  /** Follows a message from another JVM, which has its kept promise and then its position. */
  public static void catchUpTo(long keptPromise, long position) {
    if (position > Refreshes.applied()) {
      catchUp();
    }
    if (!Peers.isLasting() && !isSatisfied(keptPromise)) {
      synchronized (Heap.LOCK) {
        int rank = Stamps.rankOf(keptPromise);
        fulfilled[rank] = Math.max(fulfilled[rank], Stamps.epochOf(keptPromise));
      }
    }
  }

  /** Precedes the write or the unlock with which a thread synchronizes on an object. */
  @ForceInline
  public static void release(long object) {
    Epochs.poll();
    long stamp = Stamps.at(object);
    boolean isCovered =
        stamp == nextPromise() || !Changes.mayBeUnpublished() && stamp == Refreshes.applied();
    if (!isCovered) {
      releaseSlowly(object, false);
    }
  }

  @DontInline
  private static void releaseSlowly(long object, boolean mustPromise) {
    if (Thread.holdsLock(Heap.LOCK)) {
      return;
    }
    ThreadContext.of(Thread.currentThread()).mayHaveHandedOver = true;
    try {
      renewStamp(object, mustPromise);
    } catch (OutOfMemoryError e) {
      throw failRelease(e);
    }
  }

  /** The release may be that of a lock, which an error would leave locked. */
  private static Error failRelease(OutOfMemoryError cause) {
    return ServiceThread.fail("a thread could not pass on its changes", cause);
  }

  private static void renewStamp(long object, boolean mustPromise) {
    for (int attempt = 0; ; attempt++) {
      long old = Stamps.at(object);
      long expected = old;
      if (Stamps.isReserved(object, old)) {
        awaitReplacement(object, old);
        continue;
      }
      // A thread that releases in a loop renews its promise faster than another JVM can redeem it.
      if (attempt >= ATTEMPTS_BEFORE_RESERVING && old < 0 && !Peers.isLasting()) {
        expected = Stamps.reserved(old);
        if (!Stamps.replace(object, old, expected)) {
          continue;
        }
      }
      // The new stamp must stand for everything that the old one does.
      satisfy(old);
      if (replaceStamp(object, expected, mustPromise ? nextPromise() : newStamp(old))) {
        return;
      }
    }
  }

  /** Returns a stamp for all that this JVM has seen or stored. */
  private static long newStamp(long old) {
    // Another thread of this JVM may take an open promise for its own release at any moment.
    boolean isOpen = old == nextPromise();
    if (Changes.mayBeUnpublished()) {
      if (!Peers.isLasting()) {
        return nextPromise();
      }
      Publication.run();
    } else if (isOpen) {
      return old;
    }
    return Refreshes.applied();
  }

  private static boolean replaceStamp(long object, long expected, long stamp) {
    long found = expected;
    while (stamp != found && !Stamps.replace(object, found, stamp)) {
      found = Stamps.at(object);
      if (stamp < 0 || found < 0) {
        return false;
      } else if (found > stamp) {
        // Of two positions, the later stands for both.
        return true;
      }
    }
    return true;
  }

  /** Cancels the reservation if it lasts too long, because its thread may have thrown an error. */
  private static void awaitReplacement(long object, long stamp) {
    long start = System.nanoTime();
    while (Stamps.isReserved(object, stamp)) {
      if (System.nanoTime() - start > RESERVATION_NANOS_MAX) {
        Stamps.replace(object, Stamps.reserved(stamp), stamp);
      }
      Requests.pause(RESERVATION_POLL_NANOS);
    }
  }

  /** Writes this JVM's changes to the heap, if another JVM can need them. */
  public static void publish() {
    if (needsPublication()) {
      Publication.run();
    }
  }

  private static boolean needsPublication() {
    Epochs.poll();
    return Peers.exist() && Changes.mayBeUnpublished() && !Thread.holdsLock(Heap.LOCK);
  }

  /** Returns whether a publication that no thread has asked for is worth what it would cost. */
  public static boolean isPublicationDue() {
    return Publication.isDue();
  }

  /** Precedes the attempts of {@link #beginDirectStore}. */
  static void prepareDirectStore(long object) {
    Epochs.poll();
    try {
      acquire(object);
      if (Peers.isLasting() || Changes.hasManyUnlogged()) {
        Publication.run();
      }
    } catch (OutOfMemoryError e) {
      throw failRelease(e);
    }
    if (!Peers.isLasting() && Stamps.at(object) != nextPromise()) {
      // A promise of this JVM delays the others until the store is done.
      releaseSlowly(object, true);
    }
  }

  /**
   * Starts a release that itself changes a replicated slot in the heap, so that its stamp must
   * cover an entry that is yet to be logged. Requires the heap's lock. Returns false if the caller
   * must prepare again.
   */
  static boolean beginDirectStore(long object) {
    if (Peers.isLasting()) {
      ChangeLog.lock();
      Refreshes.applyUpTo(ChangeLog.tail());
    }
    Changes.announceWork();
    long old = Stamps.at(object);
    long stamp = Peers.isLasting() ? ChangeLog.tail() + 1 : nextPromise();
    boolean isKnown = Peers.isLasting() || isSatisfied(old);
    if (isKnown && (old == stamp || Stamps.replace(object, old, stamp))) {
      return true;
    }
    if (Peers.isLasting()) {
      ChangeLog.unlock();
    }
    return false;
  }

  static void endDirectStore(long object, int block) {
    Changes.log(object, block);
    if (Peers.isLasting()) {
      Publication.writeLog(false);
      ChangeLog.unlock();
    }
  }
}
