package scifs.jvm.gateway;

import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicLong;
import jdk.internal.vm.annotation.Hidden;
import scifs.jvm.job.Job;
import scifs.jvm.job.Node;
import scifs.jvm.job.StandIn;
import scifs.jvm.job.Variables;
import scifs.jvm.job.Worker;
import scifs.jvm.patch.Bridge;
import scifs.jvm.patch.OnEntry;
import scifs.jvm.runtime.Native;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.mirror.Coherence;
import scifs.jvm.runtime.mirror.Latecomers;
import scifs.jvm.runtime.monitor.SharedMonitors;
import scifs.jvm.runtime.monitor.Waiting;

/**
 * The worker's side of running one task in another JVM. It sends a request to its stand-in there,
 * and sleeps until the reply. {@link Visits} is the other side.
 */
public final class Trip {
  // The first word of a request.
  static final long RUN = 0;
  static final long QUIT = 1;

  // The first word of a reply.
  static final long RETURNED = 0;
  static final long THROWN = 1;

  /** The exception is new, so its stack trace lacks the worker's frames. */
  static final long THROWN_THERE = 2;

  /** The task has not begun, because the other JVM cannot load it. */
  static final long REFUSED = 3;

  /** The task goes on, and asks whether the worker holds the monitor of an object. */
  static final long ASKS_FOR_MONITOR = 4;

  /** The task goes on once the worker has waited on a monitor that it holds. */
  static final long WAITS = 5;

  /** The messages have a few words, and one for each monitor that the worker holds. */
  static final int AREA_BYTES = Heap.PAGE_BYTES;

  private static final int MONITORS_MAX = 256;

  private static final AtomicLong SLOTS = new AtomicLong();
  private static final AtomicBoolean HAS_WARNED = new AtomicBoolean();

  private final Worker worker;
  private final int rank;
  private boolean isTaken;
  private long cpuNanos;
  private long ending;
  private Object outcome;

  Trip(Worker worker, int rank) {
    this.worker = worker;
    this.rank = rank;
  }

  /** Returns false if the task has not run, and must run at home. */
  @Hidden
  boolean take(Task task) {
    Latecomers.beginDelay();
    MessageSlot slot = Worker.canTravel() ? send(task) : null;
    if (slot == null) {
      Latecomers.endDelay();
      return false;
    }
    Message reply = slot.receive();
    while ((ending = reply.getLong()) == ASKS_FOR_MONITOR || ending == WAITS) {
      slot.send(ending == WAITS ? await(reply, slot) : tellIfHeld(reply, slot));
      reply = slot.receive();
    }
    worker.arrive(reply.getBoolean());
    cpuNanos = reply.getLong();
    isTaken = ending != REFUSED;
    if (isTaken) {
      Variables.setInheritable(Thread.currentThread(), reply.getValue());
      outcome = reply.getValue();
      if (outcome != null) {
        slot.acknowledge();
      }
    }
    return isTaken;
  }

  private static Message tellIfHeld(Message question, MessageSlot slot) {
    boolean isHeld = Lines.holdsMonitor(question.getValue());
    Message answer = slot.open();
    answer.putBoolean(isHeld);
    Coherence.publish();
    return answer;
  }

  /** The thread is at home while it waits, so it has its interrupt status. */
  private Message await(Message request, MessageSlot slot) {
    Object object = request.getValue();
    long millis = request.getLong();
    int nanos = (int) request.getLong();
    worker.arrive(request.getBoolean());
    boolean hasThrown = false;
    try {
      Waiting.await(object, millis, nanos);
    } catch (InterruptedException e) {
      hasThrown = true;
    }
    worker.departAgain();
    Coherence.publish();
    Message answer = slot.open();
    answer.putBoolean(hasThrown);
    return answer;
  }

  /** Returns null if the task cannot leave. */
  private MessageSlot send(Task task) {
    MessageSlot slot;
    Message request;
    try {
      slot = connect();
      request = slot.open();
      request.putLong(RUN);
      request.putLong(worker.nextTrip());
      task.write(request);
      request.putObject(Variables.ofApplication());
      request.putObject(Variables.inheritable(Thread.currentThread()));
      // Sharing the task may have turned some of the thread's monitors into shared ones.
      long[] monitors = SharedMonitors.held();
      if (monitors.length > MONITORS_MAX) {
        return null;
      }
      request.putLongs(monitors);
      Coherence.publish();
    } catch (OutOfMemoryError e) {
      warnOnce("tasks stay in their pool's JVM, because its memory has run out; raise -Xmx");
      return null;
    }
    if (!worker.depart(rank)) {
      return null;
    }
    slot.send(request);
    return slot;
  }

  /** Unlike the job's usual warnings, this needs no room in the shared heap. */
  static void warnOnce(String message) {
    if (!HAS_WARNED.getAndSet(true)) {
      Native.warn(message);
    }
  }

  private MessageSlot connect() {
    if (worker.connections == null) {
      worker.connections = new Object[Job.size()];
    }
    if (worker.connections[rank] == null) {
      Node home = Job.here();
      Memory memory = new Memory(2L * AREA_BYTES);
      // Unlike an address, this is never used again, so a late message cannot reach another slot.
      long name = -2 * (SLOTS.incrementAndGet() * Job.size() + Job.rank());
      StandIn.start(Job.node(rank), () -> new Visits(home, memory, name)::serve);
      worker.connections[rank] =
          new MessageSlot(memory, AREA_BYTES, name, MessageSlot.CLIENT, Job.node(rank));
    }
    return (MessageSlot) worker.connections[rank];
  }

  boolean isTaken() {
    return isTaken;
  }

  long cpuNanos() {
    return cpuNanos;
  }

  /** Returns the result of the task, or throws its exception. */
  @Hidden
  Object outcome() {
    if (ending == RETURNED) {
      return outcome;
    }
    Throwable failure = (Throwable) outcome;
    if (ending == THROWN_THERE) {
      List<StackTraceElement> frames = new ArrayList<>(List.of(framesOf(failure)));
      frames.addAll(List.of(new Throwable().getStackTrace()));
      setFrames(failure, frames.toArray(new StackTraceElement[0]));
    }
    throw Callee.rethrow(failure);
  }

  /** The application may have overridden this method and the next, and does not expect a call. */
  @Bridge("java/lang/Throwable.getStackTrace(")
  static native StackTraceElement[] framesOf(Throwable failure);

  @Bridge("java/lang/Throwable.setStackTrace(")
  static native void setFrames(Throwable failure, StackTraceElement[] frames);

  @OnEntry("java/lang/Thread.exit")
  public static void dismissStandIns(Thread thread) {
    Worker worker = Worker.of(thread);
    if (worker == null || worker.connections == null) {
      return;
    }
    for (Object connection : worker.connections) {
      if (connection instanceof MessageSlot slot) {
        Message request = slot.open();
        request.putLong(QUIT);
        slot.send(request);
        slot.close();
      }
    }
    worker.connections = null;
  }
}
