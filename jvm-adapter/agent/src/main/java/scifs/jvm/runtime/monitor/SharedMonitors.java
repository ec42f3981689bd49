package scifs.jvm.runtime.monitor;

import static scifs.jvm.runtime.heap.Heap.U;

import java.util.function.Predicate;
import jdk.internal.vm.annotation.DontInline;
import scifs.jvm.patch.Redirect;
import scifs.jvm.runtime.Native;
import scifs.jvm.runtime.StackRoom;
import scifs.jvm.runtime.heap.Header;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.heap.Longs;
import scifs.jvm.runtime.heap.Pins;
import scifs.jvm.runtime.heap.ServiceThread;
import scifs.jvm.runtime.object.Addresses;
import scifs.jvm.runtime.object.Phase;

/** Locks and unlocks the monitors of shared objects, with the mutex in the object's header. */
public final class SharedMonitors {
  private static boolean acceptsAbandoned;

  /** Owns the mutexes that belong to no thread in particular. */
  private static volatile long jvmId;

  private SharedMonitors() {}

  /** Must be called by a thread that never ends, before the first object is shared. */
  public static void representJvm() {
    jvmId = Native.threadId();
  }

  public static long jvmId() {
    return jvmId;
  }

  /** Lets threads enter the monitors that were held at the checkpoint from which the job starts. */
  public static void acceptAbandoned() {
    acceptsAbandoned = true;
  }

  /** Locks the monitor at an address, and returns the token for {@link #exit}. */
  @DontInline
  public static Object enter(Object object, long address) {
    StackRoom.checkForMonitor();
    ThreadContext context = ThreadContext.of(Thread.currentThread());
    for (Hold hold = context.holds; hold != null; hold = hold.next) {
      if (hold.address == address) {
        hold.depth++;
        return hold;
      }
    }
    if (context.lender != null && isLent(context, object, address)) {
      context.holds = new Hold(object, address, context.holds);
      context.holds.isLent = true;
      return context.holds;
    }
    return acquire(context, object, address);
  }

  /** A caller cannot list a monitor that it had locked before the object became shared. */
  private static boolean isLent(ThreadContext context, Object object, long address) {
    Pins.pin(address + Header.WAITERS);
    boolean isPending = U.getIntVolatile(null, address + Header.WAITERS) == WaitSet.PENDING;
    return (isPending || context.lent.contains(address)) && askLender(context, object, address);
  }

  private static boolean askLender(ThreadContext context, Object object, long address) {
    boolean isHeld = context.lender.test(object);
    if (isHeld) {
      context.lent.add(address);
    }
    return isHeld;
  }

  /** Locks the shared monitor of an object whose JVM's monitor this thread holds. */
  static void adopt(Object object, long address) {
    StackRoom.checkForMonitor();
    ThreadContext context = ThreadContext.of(Thread.currentThread());
    markAdopted(context, acquire(context, object, address));
  }

  /** Does the same for a frozen object, which no other thread can have locked or changed. */
  static void adoptNew(Object object, long address) {
    U.putLongVolatile(null, address + Header.MUTEX, ThreadContext.of(Thread.currentThread()).id());
    adoptLocked(object, address);
  }

  /** Does the same if the mutex is locked already, on behalf of this thread or its JVM. */
  static void adoptLocked(Object object, long address) {
    ThreadContext context = ThreadContext.of(Thread.currentThread());
    context.holds = new Hold(object, address, context.holds);
    markAdopted(context, context.holds);
  }

  private static void markAdopted(ThreadContext context, Hold hold) {
    hold.isAdopted = true;
    context.adopted++;
  }

  /**
   * Leaves a monitor after the JVM has. The token is a result of {@link #enter}, or an object that
   * was local when the thread locked it.
   */
  @DontInline
  public static void exit(Object token) {
    ThreadContext context = ThreadContext.find(Thread.currentThread());
    if (token instanceof Hold hold) {
      release(context, hold);
      return;
    }
    if (context == null || context.adopted == 0) {
      return;
    }
    // The adopted level ends with the outermost level of the JVM's monitor.
    Hold hold = holdOf(token);
    if (hold != null && hold.isAdopted && !Thread.holdsLock(token)) {
      hold.isAdopted = false;
      context.adopted--;
      release(context, hold);
    }
  }

  @Redirect("java/lang/Thread.holdsLock")
  public static boolean holdsLock(Object object) {
    return ownOrLentHoldOf(object) != null || Thread.holdsLock(object);
  }

  /** Like {@link #holdOf}, but the hold may be that of the thread for which this one runs. */
  static Hold ownOrLentHoldOf(Object object) {
    Hold hold = holdOf(object);
    ThreadContext context = ThreadContext.find(Thread.currentThread());
    boolean mayBeLent = hold == null && object != null && context != null && context.lender != null;
    long address = mayBeLent ? Addresses.find(object) : 0;
    boolean isShared = address != 0 && Addresses.phaseOf(object) == Phase.SHARED;
    if (isShared && isLent(context, object, address)) {
      hold = new Hold(object, address, null);
      hold.isLent = true;
    }
    return hold;
  }

  /** Returns null unless the current thread holds the object's shared monitor. */
  static Hold holdOf(Object object) {
    ThreadContext context = ThreadContext.find(Thread.currentThread());
    if (context == null) {
      return null;
    }
    Hold hold = context.holds;
    while (hold != null && !isHoldOf(hold, object)) {
      hold = hold.next;
    }
    return hold;
  }

  private static boolean isHoldOf(Hold hold, Object object) {
    return hold.object != null ? hold.object == object : hold.address == Addresses.find(object);
  }

  /** Returns the addresses of the monitors that the current thread holds. */
  public static long[] held() {
    Longs addresses = new Longs();
    for (Hold hold = ThreadContext.of(Thread.currentThread()).holds;
        hold != null;
        hold = hold.next) {
      addresses.add(hold.address);
    }
    return addresses.toArray();
  }

  /** Lets the current thread use the monitors of a thread that waits for it. */
  public static void borrow(long[] addresses) {
    ThreadContext context = ThreadContext.of(Thread.currentThread());
    for (long address : addresses) {
      context.holds = new Hold(null, address, context.holds);
    }
  }

  /**
   * Sets the function that asks the thread on whose behalf this one runs whether it holds an
   * object's monitor, or null. Returns the previous one.
   */
  public static Predicate<Object> setLender(Predicate<Object> lender) {
    ThreadContext context = ThreadContext.of(Thread.currentThread());
    Predicate<Object> previous = context.lender;
    context.lender = lender;
    if (previous == null) {
      context.lent = new Longs();
    }
    return previous;
  }

  /** Undoes the latest call of {@link #borrow}, and leaves the mutexes locked. */
  public static void giveBack(long[] addresses) {
    ThreadContext context = ThreadContext.of(Thread.currentThread());
    for (int i = 0; i < addresses.length; i++) {
      Hold hold = context.holds;
      while (hold.object != null) {
        hold = hold.next;
      }
      remove(context, hold);
      wakeNotified(hold);
    }
  }

  private static Hold acquire(ThreadContext context, Object object, long address) {
    Hold hold = context.latestHold;
    if (hold != null && hold.object == object && hold.depth == 0) {
      hold.depth = 1;
    } else {
      hold = new Hold(object, address, null);
      context.latestHold = hold;
    }
    lock(context, hold);
    // Locking may load a class and so share objects, whose monitors this thread then adopts.
    hold.next = context.holds;
    context.holds = hold;
    return hold;
  }

  /** Lets go of the objects that threads have locked last. */
  public static void forgetLatestHolds() {
    for (ThreadContext context : Epochs.threads()) {
      context.latestHold = null;
    }
  }

  private static void release(ThreadContext context, Hold hold) {
    hold.depth--;
    if (hold.depth > 0) {
      return;
    }
    remove(context, hold);
    if (!hold.isLent) {
      unlock(context, hold);
    }
  }

  private static void remove(ThreadContext context, Hold hold) {
    if (context.holds == hold) {
      context.holds = hold.next;
    } else {
      // An adopted hold can be newer than the holds that are nested in it.
      for (Hold newer = context.holds; newer != null; newer = newer.next) {
        if (newer.next == hold) {
          newer.next = hold.next;
        }
      }
    }
  }

  /** Locks the mutex itself, whatever the depth of the hold. */
  static void lock(ThreadContext context, Hold hold) {
    long mutex = hold.address + Header.MUTEX;
    Pins.pin(mutex);
    Pins.pin(hold.address + Header.STAMP);
    if (!U.compareAndSetLong(null, mutex, 0, context.id())) {
      lockContended(context, hold, mutex);
    }
    try {
      Visibility.installed().acquire(hold.address);
    } catch (Error e) {
      unlockMutex(hold.address, context.id());
      throw e;
    }
  }

  private static void lockContended(ThreadContext context, Hold hold, long mutex) {
    context.blockedState = Thread.State.BLOCKED;
    if (!Native.lock(mutex, context.id()) && !acceptsAbandoned) {
      Native.unlock(mutex);
      throw Heap.fail(
          "another JVM ended while it held the monitor of a shared "
              + (hold.object == null ? "object" : hold.object.getClass().getTypeName())
              + ", whose data may be inconsistent; the monitor is now free, and scifs heap"
              + " check lists any others");
    }
    context.blockedState = null;
  }

  /** Unlocks the mutex itself, and wakes the threads that have been notified under it. */
  static void unlock(ThreadContext context, Hold hold) {
    try {
      if (hold.notifiesOtherJvm) {
        hold.notifiesOtherJvm = false;
        context.activity.countExchange();
        Visibility.installed().publish();
      }
      Visibility.installed().release(hold.address);
    } catch (RuntimeException | Error e) {
      // If the mutex were unlocked, its next holder would read stale data without knowing it.
      throw ServiceThread.fail("a thread could not pass on its changes when it left a monitor", e);
    }
    unlockMutex(hold.address, context.id());
    wakeNotified(hold);
  }

  /** Unlocks the mutex in the header of an object. */
  public static void unlockMutex(long object, long owner) {
    // The word differs from the ID if other threads wait for the mutex.
    if (!U.compareAndSetLong(null, object + Header.MUTEX, owner, 0)) {
      Native.unlock(object + Header.MUTEX);
    }
  }

  static void wakeNotified(Hold hold) {
    if (hold.notified != null) {
      long[] pages = hold.notified.toArray();
      hold.notified = null;
      for (long page : pages) {
        Parker.signal(page, Parker.NOTIFICATION);
      }
    }
  }
}
