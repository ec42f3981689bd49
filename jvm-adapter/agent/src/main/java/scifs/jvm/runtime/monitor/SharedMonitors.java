package scifs.jvm.runtime.monitor;

import static scifs.jvm.runtime.heap.Heap.U;

import jdk.internal.vm.annotation.DontInline;
import scifs.jvm.patch.Redirect;
import scifs.jvm.runtime.Native;
import scifs.jvm.runtime.heap.Header;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.heap.Longs;
import scifs.jvm.runtime.heap.Pins;
import scifs.jvm.runtime.object.Addresses;

/** Locks and unlocks the monitors of shared objects, with the mutex in the object's header. */
public final class SharedMonitors {
  private static boolean acceptsAbandoned;

  private SharedMonitors() {}

  /** Lets threads enter the monitors that were held at the checkpoint from which the job starts. */
  public static void acceptAbandoned() {
    acceptsAbandoned = true;
  }

  /** Locks the monitor at an address, and returns the token for {@link #exit}. */
  @DontInline
  public static Object enter(Object object, long address) {
    ThreadContext context = ThreadContext.of(Thread.currentThread());
    for (Hold hold = context.holds; hold != null; hold = hold.next) {
      if (hold.address == address) {
        hold.depth++;
        return hold;
      }
    }
    return acquire(context, object, address);
  }

  /** Locks the new shared monitor of an object if this thread holds the JVM's. */
  @DontInline
  public static void adopt(Object object, long address) {
    if (Thread.holdsLock(object)) {
      ThreadContext context = ThreadContext.of(Thread.currentThread());
      Hold hold = acquire(context, object, address);
      hold.isAdopted = true;
      context.adopted++;
    }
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
    return holdOf(object) != null || Thread.holdsLock(object);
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
    Hold hold = new Hold(object, address, context.holds);
    lock(context, hold);
    context.holds = hold;
    return hold;
  }

  private static void release(ThreadContext context, Hold hold) {
    hold.depth--;
    if (hold.depth > 0) {
      return;
    }
    remove(context, hold);
    unlock(context, hold);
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
    if (context.id == 0) {
      context.id = Native.threadId();
    }
    long mutex = hold.address + Header.MUTEX;
    Pins.pin(mutex);
    if (U.compareAndSetLong(null, mutex, 0, context.id)) {
      return;
    }
    context.blockedState = Thread.State.BLOCKED;
    if (!Native.lock(mutex, context.id) && !acceptsAbandoned) {
      Native.unlock(mutex);
      throw Heap.fail(
          "another JVM ended while it held the monitor of a shared "
              + (hold.object == null ? "object" : hold.object.getClass().getTypeName())
              + ", whose data may be inconsistent; the monitor is now free");
    }
    context.blockedState = null;
  }

  /** Unlocks the mutex itself, and wakes the threads that have been notified under it. */
  static void unlock(ThreadContext context, Hold hold) {
    long mutex = hold.address + Header.MUTEX;
    // The word differs from the ID if other threads wait for the mutex.
    if (!U.compareAndSetLong(null, mutex, context.id, 0)) {
      Native.unlock(mutex);
    }
    wakeNotified(hold);
  }

  private static void wakeNotified(Hold hold) {
    if (hold.notified != null) {
      long[] pages = hold.notified.toArray();
      hold.notified = null;
      for (long page : pages) {
        Parker.signal(page, Parker.NOTIFICATION);
      }
    }
  }
}
