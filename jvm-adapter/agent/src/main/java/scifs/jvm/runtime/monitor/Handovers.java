package scifs.jvm.runtime.monitor;

import static scifs.jvm.runtime.heap.Heap.U;

import jdk.internal.vm.annotation.DontInline;
import jdk.internal.vm.annotation.ForceInline;
import scifs.jvm.runtime.heap.Header;
import scifs.jvm.runtime.object.Addresses;
import scifs.jvm.runtime.object.Identities;
import scifs.jvm.runtime.object.Marks;
import scifs.jvm.runtime.object.Phase;
import scifs.jvm.runtime.object.SharedObject;

/**
 * Replaces the JVM's monitor of an object with the shared one while threads are using it.
 *
 * <p>If the object is locked when it becomes shared, its handover is <em>pending</em>: this JVM as
 * a whole holds the shared mutex, and its threads keep using the JVM's monitor. A helper completes
 * the handover as soon as it gets that monitor. A thread that locks the JVM's monitor too late
 * notices that, and locks the shared one as well.
 */
public final class Handovers {
  private static final class Pending {
    final Object object;
    final long address;
    volatile boolean hasHelper;
    Pending next;

    Pending(Object object, long address) {
      this.object = object;
      this.address = address;
    }
  }

  /** Changes only under this class's lock. */
  private static volatile Pending first;

  private Handovers() {}

  /** Takes care of the monitor of a frozen object. Requires the heap's lock. */
  public static void begin(Object object, long address) {
    if (Marks.isUnlocked(object)) {
      return;
    }
    if (Thread.holdsLock(object) && !hasLocalWaiters(object)) {
      SharedMonitors.adoptNew(object, address);
      return;
    }
    U.putInt(address + Header.WAITERS, WaitSet.PENDING);
    U.putLongVolatile(null, address + Header.MUTEX, SharedMonitors.jvmId());
    add(new Pending(object, address));
  }

  private static synchronized void add(Pending pending) {
    pending.next = first;
    first = pending;
  }

  private static synchronized void remove(Pending pending) {
    if (first == pending) {
      first = pending.next;
    }
    for (Pending other = first; other != null; other = other.next) {
      if (other.next == pending) {
        other.next = pending.next;
      }
    }
  }

  @ForceInline
  public static boolean isPending(Object object) {
    return first != null && find(object) != null;
  }

  private static synchronized Pending find(Object object) {
    Pending pending = first;
    while (pending != null && pending.object != object) {
      pending = pending.next;
    }
    return pending;
  }

  /** Starts the helpers. That runs the JDK's code, so the heap's lock should not be held. */
  public static void startHelpers() {
    while (first != null) {
      Pending pending = takeUnattended();
      if (pending == null) {
        return;
      }
      try {
        Helpers.run(new Helper(pending));
      } catch (OutOfMemoryError | StackOverflowError e) {
        // The housekeeper tries again. Without a helper, the monitor would stay locked.
        pending.hasHelper = false;
        return;
      }
    }
  }

  private static synchronized Pending takeUnattended() {
    for (Pending pending = first; pending != null; pending = pending.next) {
      if (!pending.hasHelper) {
        pending.hasHelper = true;
        return pending;
      }
    }
    return null;
  }

  private static final class Helper implements Runnable {
    private final Pending pending;

    Helper(Pending pending) {
      this.pending = pending;
    }

    @Override
    public void run() {
      synchronized (pending.object) {
        if (find(pending.object) != null) {
          complete(pending);
          Visibility.installed().release(pending.address);
          SharedMonitors.unlockMutex(pending.address, SharedMonitors.jvmId());
        }
      }
    }
  }

  /** Requires the JVM's monitor, and leaves the shared one locked. */
  private static void complete(Pending pending) {
    remove(pending);
    U.putIntVolatile(null, pending.address + Header.WAITERS, 0);
    moveLocalWaiters(pending.object, pending.address);
    // The new epoch alerts the threads that have found the handover pending.
    Visibility.installed().advance();
  }

  /**
   * Returns whether the current thread holds the monitor of a shared object. If it holds the JVM's
   * during a handover, it completes that and keeps the shared monitor.
   */
  public static boolean takeOverIfHeld(Object object) {
    Pending pending = Thread.holdsLock(object) ? find(object) : null;
    if (pending != null) {
      complete(pending);
      SharedMonitors.adoptLocked(object, pending.address);
    }
    return SharedMonitors.holdOf(object) != null;
  }

  /** Returns the address of an object's shared monitor, or zero if the JVM's monitor applies. */
  public static long monitorOf(Object object) {
    long address;
    if (object instanceof SharedObject s && s.$scifs$address > 0) {
      address = s.$scifs$address;
    } else if (object instanceof SharedObject || object.getClass() == Object.class) {
      address = monitorAfterThaw(object);
    } else {
      return 0;
    }
    return address == 0 || isPending(object) ? 0 : address;
  }

  private static long monitorAfterThaw(Object object) {
    Addresses.awaitThaw(object);
    if (object instanceof SharedObject s) {
      return Math.max(s.$scifs$address, 0);
    }
    Identities.Entry entry = Identities.findIfListed(object);
    return entry != null && entry.hasMonitor && entry.phase == Phase.SHARED ? entry.address : 0;
  }

  /** Locks the shared monitor too if the current thread has locked the JVM's after the handover. */
  @DontInline
  public static void adoptIfLate(Object object) {
    Epochs.poll();
    long address = monitorOf(object);
    if (address != 0 && SharedMonitors.holdOf(object) == null) {
      SharedMonitors.adopt(object, address);
    }
  }

  /** The caller must hold the JVM's monitor of the object. */
  private static boolean hasLocalWaiters(Object object) {
    for (ThreadContext context : Epochs.threads()) {
      if (context.waitsOn == object) {
        return true;
      }
    }
    return false;
  }

  /** Moves the waiters of the JVM's monitor to the shared one. The caller must hold both. */
  private static void moveLocalWaiters(Object object, long address) {
    for (ThreadContext context : Epochs.threads()) {
      // The JVM itself notifies a thread's object when that exits, and join tolerates a wakeup.
      if (context.waitsOn == object
          && !(object instanceof Thread)
          && ThreadFields.isInWaitSet(context.thread)) {
        WaitSet.add(address, context.page());
        context.isMoved = true;
      }
    }
    object.notifyAll();
  }
}
