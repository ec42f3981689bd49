package scifs.jvm.runtime.monitor;

import static scifs.jvm.runtime.heap.Heap.U;

import java.util.concurrent.TimeUnit;
import scifs.jvm.patch.Redirect;
import scifs.jvm.runtime.heap.Header;
import scifs.jvm.runtime.heap.Longs;
import scifs.jvm.runtime.object.Addresses;

/** Implements {@code wait} and {@code notify}, with the {@link WaitSet} of a shared object. */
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

  /** Returns the current thread's hold, or null if the JVM's monitor applies. */
  private static Hold require(Object object) {
    Hold hold = SharedMonitors.holdOf(object);
    if (hold == null && Addresses.isShared(object)) {
      throw new IllegalMonitorStateException("current thread is not owner");
    }
    return hold;
  }

  @Redirect("java/lang/Object.notify")
  public static void notifyOne(Object object) {
    Hold hold = require(object);
    if (hold == null) {
      object.notify();
      return;
    }
    if (mayHaveDeadWaiters) {
      notifyEach(object);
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
    } else if (U.getInt(hold.address + Header.WAITERS) != 0) {
      WaitSet.removeAll(hold.address, notified(hold));
    }
  }

  private static Longs notified(Hold hold) {
    if (hold.notified == null) {
      hold.notified = new Longs();
    }
    return hold.notified;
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
    Hold hold = isValid ? require(object) : null;
    if (hold != null) {
      awaitShared(hold, timeoutNanos(millis, nanos));
    } else if (nanos == 0) {
      object.wait(millis);
    } else {
      object.wait(millis, nanos);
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
    if (Thread.interrupted()) {
      throw new InterruptedException();
    }
    ThreadContext context = ThreadContext.of(Thread.currentThread());
    long page = context.page();
    long start = System.nanoTime();
    boolean isForever = timeout == FOREVER;
    WaitSet.add(hold.address, page);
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
      context.blockedState = isForever ? Thread.State.WAITING : Thread.State.TIMED_WAITING;
      SharedMonitors.unlock(context, hold);
      Parker.await(page + Parker.NOTIFICATION, remaining);
      context.blockedState = null;
      SharedMonitors.lock(context, hold);
    }
  }
}
