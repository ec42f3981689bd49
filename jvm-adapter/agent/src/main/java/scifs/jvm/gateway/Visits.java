package scifs.jvm.gateway;

import java.util.Arrays;
import jdk.internal.vm.annotation.Hidden;
import scifs.jvm.job.Node;
import scifs.jvm.job.StandIn;
import scifs.jvm.job.Variables;
import scifs.jvm.runtime.barrier.NativeMonitors;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.mirror.Coherence;
import scifs.jvm.runtime.mirror.Latecomers;
import scifs.jvm.runtime.mirror.Results;
import scifs.jvm.runtime.monitor.Progress;
import scifs.jvm.runtime.monitor.SharedMonitors;
import scifs.jvm.runtime.monitor.ThreadContext;
import scifs.jvm.runtime.object.Addresses;

/** The stand-in's side of the {@link Trip}s of one worker to this JVM. */
final class Visits {
  private final MessageSlot slot;

  /** The frames below a task, which the worker replaces with its own. */
  private StackTraceElement[] ownFrames;

  private long trip;

  Visits(Node home, Memory memory, long name) {
    slot = new MessageSlot(memory, Trip.AREA_BYTES, name, MessageSlot.SERVER, home);
  }

  @Hidden
  void serve() {
    ownFrames = new Throwable().getStackTrace();
    ThreadContext.of(Thread.currentThread()).holder = this::awaitInWorker;
    for (Message request = slot.receive();
        request.getLong() == Trip.RUN;
        request = slot.receive()) {
      serve(request);
      // An idle stand-in must not keep the values alive.
      Variables.setOfApplication(null);
      Variables.setInheritable(Thread.currentThread(), null);
    }
    slot.close();
  }

  @Hidden
  private void serve(Message request) {
    Thread thread = Thread.currentThread();
    Progress progress = ThreadContext.of(thread).progress;
    trip = request.getLong();
    Task task;
    long[] monitors;
    try {
      task = Task.read(request);
      Variables.setOfApplication(request.getValue());
      Variables.setInheritable(thread, request.getValue());
      monitors = request.getLongs();
    } catch (RuntimeException | Error e) {
      Trip.warnOnce(
          "a task stays in its pool's JVM, because loading it here has thrown "
              + e.getClass().getName());
      reply(Trip.REFUSED, 0, null, null);
      return;
    } finally {
      Latecomers.endDelay();
    }
    SharedMonitors.borrow(monitors);
    SharedMonitors.setLender(this::isHeldByWorker);
    int nativeMonitors = NativeMonitors.count();
    StandIn.of(thread).beginTask();
    Results results = new Results();
    long start = progress.ownNanos();
    long ending = Trip.RETURNED;
    Object outcome;
    try {
      outcome = task.invoke();
    } catch (Throwable e) {
      outcome = e;
      ending = removeOwnFrames(e) ? Trip.THROWN_THERE : Trip.THROWN;
    }
    long cpuNanos = progress.ownNanos() - start;
    NativeMonitors.requireNoneAdded(nativeMonitors);
    SharedMonitors.setLender(null);
    SharedMonitors.giveBack(monitors);
    reply(ending, cpuNanos, outcome, results);
  }

  /** Returns false if the exception was not created by this task. */
  private boolean removeOwnFrames(Throwable failure) {
    StackTraceElement[] frames = Trip.framesOf(failure);
    int kept = frames.length - ownFrames.length;
    boolean isNew =
        !Addresses.isShared(failure)
            && kept >= 0
            && Arrays.equals(frames, kept, frames.length, ownFrames, 0, ownFrames.length);
    if (isNew) {
      Trip.setFrames(failure, Arrays.copyOf(frames, kept));
    }
    return isNew;
  }

  private void reply(long ending, long cpuNanos, Object outcome, Results results) {
    Thread thread = Thread.currentThread();
    Message reply = slot.open();
    reply.putLong(ending);
    reply.putBoolean(StandIn.of(thread).endTask(trip));
    reply.putLong(cpuNanos);
    try {
      if (ending != Trip.REFUSED) {
        results.share(outcome);
        reply.putObject(Variables.inheritable(thread));
        reply.putObject(outcome);
        Coherence.publish();
      }
    } catch (OutOfMemoryError e) {
      throw Heap.fail("a task cannot return its results, because memory has run out; raise --heap");
    }
    slot.send(reply);
  }

  /** The trip ends for the time of the wait, and another begins afterwards. */
  private boolean awaitInWorker(Object object, long millis, int nanos) throws InterruptedException {
    if (!isHeldByWorker(object)) {
      return false;
    }
    Thread thread = Thread.currentThread();
    Message request = slot.open();
    request.putLong(Trip.WAITS);
    request.putObject(object);
    request.putLong(millis);
    request.putLong(nanos);
    Coherence.publish();
    request.putBoolean(StandIn.of(thread).endTask(trip++));
    slot.send(request);
    Message answer = slot.receive();
    StandIn.of(thread).beginTask();
    if (answer.getBoolean()) {
      throw new InterruptedException();
    }
    return true;
  }

  private boolean isHeldByWorker(Object object) {
    Message question = slot.open();
    question.putLong(Trip.ASKS_FOR_MONITOR);
    question.putObject(object);
    slot.send(question);
    return slot.receive().getBoolean();
  }
}
