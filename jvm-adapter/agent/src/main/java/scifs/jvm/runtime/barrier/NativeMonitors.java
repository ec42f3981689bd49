package scifs.jvm.runtime.barrier;

import scifs.jvm.patch.OnEntry;
import scifs.jvm.runtime.Native;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.monitor.Epochs;

/**
 * Makes JNI's {@code MonitorEnter} and {@code MonitorExit} take the steps of a rewritten {@code
 * synchronized} block. They need not be nested, so each thread has a list of its tokens.
 */
public final class NativeMonitors {
  private static final class Entry {
    final Object object;
    final Object token;
    Entry next;

    Entry(Object object, Object token, Entry next) {
      this.object = object;
      this.token = token;
      this.next = next;
    }
  }

  /** Holds state, which this class must not have while the JVM starts. */
  private static final class Entries {
    /**
     * The subclass tells it from the application's variables, which a proxy takes from its caller.
     */
    static final ThreadLocal<Entry> LATEST = new ThreadLocal<>() {};
  }

  /** Spares the threads of all other programs the thread-local variable. */
  private static boolean isUsed;

  private NativeMonitors() {}

  private static Entry latest() {
    return isUsed ? Entries.LATEST.get() : null;
  }

  static void enter(Object object) {
    isUsed = true;
    Object token = Monitors.enterFromApplication(object);
    Native.enterMonitor(token);
    Monitors.entered(token);
    Entries.LATEST.set(new Entry(object, token, latest()));
  }

  /** Returns false if native code has not entered the monitor in this thread. */
  static boolean exit(Object object) {
    Entry newer = null;
    Entry entry = latest();
    while (entry != null && entry.object != object) {
      newer = entry;
      entry = entry.next;
    }
    if (entry == null) {
      return false;
    }
    if (newer == null) {
      Entries.LATEST.set(entry.next);
    } else {
      newer.next = entry.next;
    }
    Epochs.poll();
    Native.exitMonitor(entry.token);
    Monitors.exit(entry.token);
    return true;
  }

  /** JNI releases the monitors of a thread that detaches itself. */
  @OnEntry("java/lang/Thread.exit")
  public static void exitAll() {
    while (latest() != null) {
      exit(latest().object);
    }
  }

  /** Returns how often native code has entered a monitor in this thread without leaving it. */
  public static int count() {
    int count = 0;
    for (Entry entry = latest(); entry != null; entry = entry.next) {
      count++;
    }
    return count;
  }

  /** Follows a forwarded call, whose monitors cannot pass to its caller. Takes an earlier count. */
  public static void requireNoneAdded(int before) {
    if (count() > before) {
      throw Heap.fail(
          "a native method that was called from another JVM has returned without MonitorExit for a "
              + latest().object.getClass().getTypeName()
              + "; start the calling thread on rank 0 with --place, or pass --native-everywhere");
    }
  }
}
