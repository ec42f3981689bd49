package scifs.jvm.runtime.monitor;

import static scifs.jvm.runtime.heap.Heap.U;

import java.util.concurrent.TimeUnit;
import scifs.jvm.patch.Redirect;
import scifs.jvm.runtime.StackRoom;
import scifs.jvm.runtime.heap.Header;
import scifs.jvm.runtime.heap.Longs;
import scifs.jvm.runtime.heap.ServiceThread;
import scifs.jvm.runtime.object.Marks;

/**
 * Implements {@code wait} and {@code notify}, with the {@link WaitSet} of a shared object, and
 * {@code park}.
 */
public final class Waiting {
  private static final long FOREVER = Long.MAX_VALUE;

  private static boolean mayHaveDeadWaiters;

  private Waiting() {}

  /**
   * Makes {@code notify} wake all waiters, because the oldest may be a thread of the job that took
   * the checkpoint. To the others, that is a spurious wakeup.
   */
  public static void expectDeadWaiters() {
    mayHaveDeadWaiters = true;
  }

  @Redirect("java/lang/Object.notify")
  public static void notifyOne(Object object) {
    Hold hold = SharedMonitors.ownOrLentHoldOf(object);
    if (hold == null) {
      object.notify();
      return;
    }
    if (mayHaveDeadWaiters) {
      notifyEach(object);
      return;
    }
    StackRoom.checkForMonitor();
    long page = WaitSet.remove(hold.address, 0);
    if (page != 0) {
      wakeLater(hold, page);
    }
  }

  @Redirect("java/lang/Object.notifyAll")
  public static void notifyEach(Object object) {
    Hold hold = SharedMonitors.ownOrLentHoldOf(object);
    if (hold == null) {
      object.notifyAll();
    } else if (U.getInt(hold.address + Header.WAITERS) != 0) {
      StackRoom.checkForMonitor();
      Longs pages = new Longs();
      WaitSet.removeAll(hold.address, pages);
      for (long page : pages.toArray()) {
        wakeLater(hold, page);
      }
    }
  }

  private static void wakeLater(Hold hold, long page) {
    ThreadContext.of(Thread.currentThread()).mayHaveHandedOver = true;
    if (hold.isLent) {
      // Another thread will unlock the mutex, and does not know of this notification.
      Parker.signal(page, Parker.NOTIFICATION);
      return;
    }
    if (hold.notified == null) {
      hold.notified = new Longs();
    }
    hold.notified.add(page);
    hold.notifiesOtherJvm |= !Parker.isOwn(page);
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
    // The JDK's own method throws the exceptions for invalid arguments.
    boolean isValid = millis >= 0 && nanos >= 0 && nanos <= 999_999;
    Hold hold = isValid ? SharedMonitors.ownOrLentHoldOf(object) : null;
    if (hold != null) {
      if (!awaitInHolder(hold, object, millis, nanos)) {
        awaitShared(hold, timeoutNanos(millis, nanos));
      }
    } else if (isValid && Marks.isActive() && Thread.holdsLock(object)) {
      awaitLocal(object, millis, nanos);
    } else {
      awaitInJvm(object, millis, nanos);
    }
  }

  /** Returns false unless a stand-in has borrowed the hold from its worker. */
  private static boolean awaitInHolder(Hold hold, Object object, long millis, int nanos)
      throws InterruptedException {
    Holder holder = ThreadContext.of(Thread.currentThread()).holder;
    if (holder == null || !hold.isLent && hold.object != null) {
      return false;
    }
    SharedMonitors.wakeNotified(hold);
    return holder.await(object, millis, nanos);
  }

  private static void awaitInJvm(Object object, long millis, int nanos)
      throws InterruptedException {
    if (nanos == 0) {
      object.wait(millis);
    } else {
      object.wait(millis, nanos);
    }
  }

  /** Waits on the JVM's monitor of an object, which may become shared meanwhile. */
  private static void awaitLocal(Object object, long millis, int nanos)
      throws InterruptedException {
    ThreadContext context = ThreadContext.of(Thread.currentThread());
    long start = System.nanoTime();
    InterruptedException interrupt = null;
    Epochs.fallAsleep(context);
    context.waitsOn = object;
    try {
      awaitInJvm(object, millis, nanos);
    } catch (InterruptedException e) {
      interrupt = e;
    } finally {
      context.waitsOn = null;
      Epochs.wakeUp(context);
    }
    boolean isMoved = context.isMoved;
    context.isMoved = false;
    Handovers.adoptIfLate(object);
    if (isMoved) {
      if (interrupt != null) {
        ThreadFields.setInterrupted(context.thread, true);
      }
      awaitNotification(context, SharedMonitors.holdOf(object), start, timeoutNanos(millis, nanos));
    } else if (interrupt != null) {
      throw interrupt;
    }
  }

  private static long timeoutNanos(long millis, int nanos) {
    if (millis == 0 && nanos == 0) {
      return FOREVER;
    }
    // The conversion saturates, but the sum can overflow.
    long timeout = TimeUnit.MILLISECONDS.toNanos(millis);
    return Math.max(timeout, timeout + nanos);
  }

  private static void awaitShared(Hold hold, long timeout) throws InterruptedException {
    StackRoom.checkForMonitor();
    if (Thread.interrupted()) {
      throw new InterruptedException();
    }
    ThreadContext context = ThreadContext.of(Thread.currentThread());
    WaitSet.add(hold.address, context.page());
    awaitNotification(context, hold, System.nanoTime(), timeout);
  }

  private static void awaitNotification(ThreadContext context, Hold hold, long start, long timeout)
      throws InterruptedException {
    long page = context.page();
    boolean isForever = timeout == FOREVER;
    // A thread that is both notified and interrupted returns normally, so no notification is lost.
    while (WaitSet.contains(hold.address, page)) {
      if (Thread.interrupted()) {
        WaitSet.remove(hold.address, page);
        throw new InterruptedException();
      }
      long remaining = isForever ? FOREVER : timeout - (System.nanoTime() - start);
      if (remaining <= 0) {
        WaitSet.remove(hold.address, page);
        return;
      }
      try {
        sleepUnlocked(context, hold, remaining);
      } catch (Error e) {
        WaitSet.remove(hold.address, page);
        throw e;
      }
    }
  }

  /** Holds the monitor again even if it throws, because the caller will unlock that. */
  private static void sleepUnlocked(ThreadContext context, Hold hold, long nanos) {
    context.blockedState = nanos == FOREVER ? Thread.State.WAITING : Thread.State.TIMED_WAITING;
    try {
      SharedMonitors.unlock(context, hold);
      sleep(context, hold, nanos);
    } finally {
      context.blockedState = null;
      lockAgain(context, hold);
    }
  }

  private static void sleep(ThreadContext context, Hold hold, long nanos) {
    Epochs.fallAsleep(context);
    try {
      if (hold.isAdopted) {
        new Relay(hold.object, context.page(), nanos).await();
      } else {
        Parker.await(context.page() + Parker.NOTIFICATION, nanos);
      }
    } finally {
      Epochs.wakeUp(context);
    }
  }

  private static void lockAgain(ThreadContext context, Hold hold) {
    try {
      SharedMonitors.lock(context, hold);
    } catch (Error e) {
      throw ServiceThread.fail("a thread could not get its monitor back after wait()", e);
    }
  }

  /**
   * Sleeps on behalf of a thread that also holds the JVM's monitor. Other threads may need that
   * monitor, and only the JVM's own {@code wait} can release it.
   */
  private static final class Relay implements Runnable {
    private final Object object;
    private final long page;
    private final long nanos;
    private boolean isDone;

    Relay(Object object, long page, long nanos) {
      this.object = object;
      this.page = page;
      this.nanos = nanos;
    }

    @Override
    public void run() {
      Parker.await(page + Parker.NOTIFICATION, nanos);
      synchronized (object) {
        isDone = true;
        object.notifyAll();
      }
    }

    void await() {
      Helpers.run(this);
      boolean isInterrupted = false;
      while (!isDone) {
        try {
          object.wait();
        } catch (InterruptedException e) {
          // The interrupt has also signalled the page, so the relay is about to end.
          isInterrupted = true;
        }
      }
      if (isInterrupted) {
        ThreadFields.setInterrupted(Thread.currentThread(), true);
      }
    }
  }

  /** Parks the current thread, with the arguments of {@code Unsafe.park}. */
  public static void park(ThreadContext context, boolean isAbsolute, long time) {
    long nanos = time;
    if (isAbsolute) {
      nanos = TimeUnit.MILLISECONDS.toNanos(time - System.currentTimeMillis());
    }
    boolean isForever = !isAbsolute && time == 0;
    boolean hasExpired = !isForever && nanos <= 0;
    long word = context.permitPage() + Parker.PERMIT;
    if (hasExpired || ThreadFields.isInterrupted(Thread.currentThread())) {
      // Like the JVM, consume the permit even without sleeping.
      U.putIntVolatile(null, word, 0);
      return;
    }
    context.blockedState = isForever ? Thread.State.WAITING : Thread.State.TIMED_WAITING;
    Asleep.await(word, isForever ? Long.MAX_VALUE : nanos);
    context.blockedState = null;
  }
}
