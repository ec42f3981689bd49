package scifs.jvm.runtime;

import static scifs.jvm.runtime.Heap.U;

import java.util.concurrent.TimeUnit;
import jdk.internal.vm.annotation.DontInline;
import jdk.internal.vm.annotation.ForceInline;
import scifs.jvm.patch.Redirect;

/**
 * Implements {@code synchronized}, {@code wait} and {@code notify} for shared objects, with a mutex
 * and a {@link WaitSet} in the object's header.
 *
 * <p>Rewritten code passes an object to {@link #enter}, locks the result with the JVM's monitor,
 * and passes it to {@link #exit} afterwards. The result is the object itself if that is local.
 */
public final class Monitors {
  /** A thread's ownership of a shared monitor. */
  static final class Hold {
    final Object object;
    final long address;
    final ThreadContext owner;
    Hold next;
    int depth = 1;

    /** One level of the depth stands for the JVM's monitor, from before the object was shared. */
    boolean isAdopted;

    /** The pages of notified threads. They are woken once the mutex is free. */
    Longs notified;

    Hold(Object object, long address, ThreadContext owner) {
      this.object = object;
      this.address = address;
      this.owner = owner;
      next = owner.holds;
    }
  }

  private Monitors() {}

  @ForceInline
  public static Object enter(Object object) {
    return object instanceof SharedObject s && s.$scifs$address == 0
        ? object
        : enter(object, false);
  }

  /** Also locks classes, literals and constants in all JVMs at once, unlike the JDK's own code. */
  @ForceInline
  public static Object enterFromApplication(Object object) {
    boolean isLocal =
        object instanceof SharedObject s && s.$scifs$address == 0 && !mayBeSymbol(object);
    return isLocal ? object : enter(object, true);
  }

  @ForceInline
  private static boolean mayBeSymbol(Object object) {
    return object instanceof String || object instanceof Number || object instanceof Character;
  }

  private static Object enter(Object object, boolean isApplication) {
    long address = object == null || !Marks.isActive() ? 0 : monitorAddress(object, isApplication);
    return address == 0 ? object : enterShared(object, address);
  }

  /** Returns zero if the object's monitor is the JVM's. */
  private static long monitorAddress(Object object, boolean isApplication) {
    if (object instanceof SharedObject s) {
      long state = s.$scifs$address;
      if (state > 0) {
        return state;
      }
      BoundObjects.checkLocal(s);
      boolean isSymbol =
          state == Addresses.LISTED
              ? isApplication && Identities.find(s).symbol != null
              : isApplication && (object instanceof String || Symbols.isCachedBox(object));
      return isSymbol || state == Addresses.LISTED_WITH_MONITOR ? Addresses.share(object) : 0;
    } else if (object instanceof Class) {
      return isApplication ? Addresses.share(object) : 0;
    } else if (object.getClass().isArray()) {
      // The JVM's monitor would displace the mark word, in which an array keeps its address.
      return Addresses.share(object);
    }
    long mark = Marks.ofArray(object);
    if (mark < 0 || Marks.isBlank(mark)) {
      return Addresses.find(object);
    }
    Identities.Entry entry = Identities.find(object);
    return entry != null && entry.isShared ? entry.address : 0;
  }

  @DontInline
  private static Hold enterShared(Object object, long address) {
    ThreadContext context = ThreadContext.of(Thread.currentThread());
    for (Hold hold = context.holds; hold != null; hold = hold.next) {
      if (hold.address == address) {
        hold.depth++;
        return hold;
      }
    }
    Hold hold = new Hold(object, address, context);
    lock(hold);
    return context.holds = hold;
  }

  private static void lock(Hold hold) {
    ThreadContext context = hold.owner;
    if (context.id == 0) {
      context.id = Native.threadId();
    }
    long mutex = hold.address + Addresses.MUTEX;
    Pins.pin(mutex);
    if (U.compareAndSetLong(null, mutex, 0, context.id)) {
      return;
    }
    context.blockedState = Thread.State.BLOCKED;
    if (!Native.lock(mutex, context.id)) {
      Native.unlock(mutex);
      throw Heap.fail(
          "another JVM ended while it held the monitor of a shared "
              + hold.object.getClass().getTypeName()
              + ", whose data may be inconsistent; the monitor is now free");
    }
    context.blockedState = null;
  }

  private static void unlock(Hold hold) {
    long mutex = hold.address + Addresses.MUTEX;
    if (!U.compareAndSetLong(null, mutex, hold.owner.id, 0)) {
      Native.unlock(mutex);
    }
    if (hold.notified != null) {
      long[] pages = hold.notified.toArray();
      hold.notified = null;
      for (long page : pages) {
        Parker.signal(page, Parker.NOTIFICATION);
      }
    }
  }

  /** Locks the new shared monitor of an object if this thread holds the JVM's. */
  static void adopt(Object object, long address) {
    if (Thread.holdsLock(object)) {
      ThreadContext context = ThreadContext.of(Thread.currentThread());
      Hold hold = new Hold(object, address, context);
      hold.isAdopted = true;
      lock(hold);
      context.holds = hold;
      context.adopted++;
    }
  }

  @ForceInline
  public static void exit(Object token) {
    if (!(token instanceof SharedObject s && s.$scifs$address == 0)) {
      exitSlowly(token);
    }
  }

  private static void exitSlowly(Object token) {
    if (token instanceof Hold hold) {
      release(hold);
      return;
    }
    ThreadContext context = Jdk.contextOf(Thread.currentThread());
    if (context != null && context.adopted > 0) {
      Hold hold = holdOf(token);
      if (hold != null && hold.isAdopted && !Thread.holdsLock(token)) {
        hold.isAdopted = false;
        context.adopted--;
        release(hold);
      }
    }
  }

  private static void release(Hold hold) {
    if (--hold.depth > 0) {
      return;
    }
    if (hold.owner.holds == hold) {
      hold.owner.holds = hold.next;
    }
    for (Hold newer = hold.owner.holds; newer != null; newer = newer.next) {
      newer.next = newer.next == hold ? hold.next : newer.next;
    }
    unlock(hold);
  }

  /** Returns null unless the current thread holds the object's shared monitor. */
  private static Hold holdOf(Object object) {
    ThreadContext context = Jdk.contextOf(Thread.currentThread());
    Hold hold = context == null ? null : context.holds;
    while (hold != null && hold.object != object) {
      hold = hold.next;
    }
    return hold;
  }

  /** Returns the current thread's hold, or null if the JVM's monitor applies. */
  private static Hold require(Object object) {
    Hold hold = holdOf(object);
    if (hold == null && Addresses.isShared(object)) {
      throw new IllegalMonitorStateException("current thread is not owner");
    }
    return hold;
  }

  @Redirect("java/lang/Thread.holdsLock")
  public static boolean holdsLock(Object object) {
    return holdOf(object) != null || Thread.holdsLock(object);
  }

  @Redirect("java/lang/Object.notify")
  public static void notifyOne(Object object) {
    Hold hold = require(object);
    if (hold == null) {
      object.notify();
      return;
    }
    long page = WaitSet.remove(hold.address, 0);
    if (page != 0) {
      notified(hold).add(page);
    }
  }

  @Redirect("java/lang/Object.notifyAll")
  public static void notifyEach(Object object) {
    Hold hold = require(object);
    if (hold == null) {
      object.notifyAll();
    } else if (U.getInt(hold.address + Addresses.WAITERS) != 0) {
      WaitSet.removeAll(hold.address, notified(hold));
    }
  }

  private static Longs notified(Hold hold) {
    return hold.notified == null ? hold.notified = new Longs() : hold.notified;
  }

  @Redirect("java/lang/Object.wait")
  public static void await(Object object) throws InterruptedException {
    await(object, 0, 0);
  }

  @Redirect("java/lang/Object.wait")
  public static void await(Object object, long millis) throws InterruptedException {
    await(object, millis, 0);
  }

  @Redirect("java/lang/Object.wait")
  public static void await(Object object, long millis, int nanos) throws InterruptedException {
    boolean isValid = millis >= 0 && nanos >= 0 && nanos <= 999_999;
    Hold hold = isValid ? require(object) : null;
    if (hold != null) {
      long timeout = TimeUnit.MILLISECONDS.toNanos(millis);
      awaitShared(
          hold, timeout == 0 && nanos == 0 ? Long.MAX_VALUE : Math.max(timeout, timeout + nanos));
    } else if (nanos == 0) {
      object.wait(millis);
    } else {
      object.wait(millis, nanos);
    }
  }

  private static void awaitShared(Hold hold, long timeout) throws InterruptedException {
    if (Thread.interrupted()) {
      throw new InterruptedException();
    }
    long page = hold.owner.page();
    long start = System.nanoTime();
    boolean isForever = timeout == Long.MAX_VALUE;
    WaitSet.add(hold.address, page);
    // A thread that is both notified and interrupted returns normally, so no notification is lost.
    while (WaitSet.contains(hold.address, page)) {
      long remaining = isForever ? timeout : timeout - (System.nanoTime() - start);
      boolean isInterrupted = Thread.interrupted();
      if (isInterrupted || remaining <= 0) {
        WaitSet.remove(hold.address, page);
        if (isInterrupted) {
          throw new InterruptedException();
        }
        return;
      }
      hold.owner.blockedState = isForever ? Thread.State.WAITING : Thread.State.TIMED_WAITING;
      unlock(hold);
      Parker.await(page + Parker.NOTIFICATION, remaining);
      hold.owner.blockedState = null;
      lock(hold);
    }
  }
}
