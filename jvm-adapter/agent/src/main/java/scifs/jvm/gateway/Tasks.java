package scifs.jvm.gateway;

import java.util.concurrent.Callable;
import java.util.concurrent.FutureTask;
import java.util.function.BiConsumer;
import java.util.function.BiFunction;
import java.util.function.Consumer;
import java.util.function.Function;
import java.util.function.Supplier;
import java.util.stream.BaseStream;
import jdk.internal.vm.annotation.Hidden;
import scifs.jvm.gateway.Task.Entry;
import scifs.jvm.job.Job;
import scifs.jvm.job.Scheduler;
import scifs.jvm.job.Worker;
import scifs.jvm.patch.Intercept;
import scifs.jvm.patch.Redirect;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.heap.ServiceThread;
import scifs.jvm.runtime.monitor.ThreadContext;
import scifs.jvm.runtime.object.Jdk;
import scifs.jvm.runtime.type.Field;
import scifs.jvm.runtime.type.Shape;

/**
 * Finds the tasks of pools, and runs each where the {@link Scheduler} says.
 *
 * <p>A <em>task</em> is the outermost call with which a worker enters the application's code, or
 * one part of a parallel stream. The futures and adapters around it run at home, so they are not
 * shared.
 */
public final class Tasks {
  private static final String EXECUTOR = "java/util/concurrent/ThreadPoolExecutor";
  private static final String FUTURE = "java/util/concurrent/FutureTask";
  private static final String ADAPTERS = "java/util/concurrent/Executors";
  private static final String FORK_JOIN = "java/util/concurrent/ForkJoinTask";
  private static final String STAGES = "java/util/concurrent/CompletableFuture";
  private static final String PIPELINE = "java/util/stream/AbstractPipeline.";

  private Tasks() {}

  public static boolean isTask(Object target) {
    ThreadContext context = ThreadContext.find(Thread.currentThread());
    return context != null
        && !context.isInTask
        && context.role instanceof Worker
        && Gateway.isActive()
        && (isOfApplication(target) || isHttpExchange(target))
        && !(target instanceof FutureTask);
  }

  /** The JDK's server gives these to a pool of the application, and they call its handlers. */
  private static boolean isHttpExchange(Object target) {
    return target != null
        && target.getClass().getName().equals("sun.net.httpserver.ServerImpl$Exchange");
  }

  private static boolean isOfApplication(Object object) {
    return object != null && !Jdk.contains(object.getClass().getModule());
  }

  /** The thread that has started a stream takes part in it. It never leaves, but counts as load. */
  public static boolean isPartOfStream(Object pipeline) {
    Thread thread = Thread.currentThread();
    return ((BaseStream<?, ?>) pipeline).isParallel()
        && Gateway.isActive()
        && !(thread instanceof ServiceThread)
        && !ThreadContext.of(thread).isInTask;
  }

  @Hidden
  @Redirect(
      value = "java/lang/Runnable.run",
      onlyIn = {EXECUTOR, ADAPTERS, FORK_JOIN, STAGES})
  public static void run(Runnable target) {
    if (isTask(target)) {
      run(Entry.RUNNABLE, target, null, null);
    } else {
      target.run();
    }
  }

  @Hidden
  @Redirect(
      value = "java/util/concurrent/Callable.call",
      onlyIn = {FUTURE, FORK_JOIN})
  public static Object call(Callable<?> target) throws Exception {
    return isTask(target) ? run(Entry.CALLABLE, target, null, null) : target.call();
  }

  @Hidden
  @Redirect(value = "java/util/function/Supplier.get", onlyIn = STAGES)
  public static Object get(Supplier<?> target) {
    return isTask(target) ? run(Entry.SUPPLIER, target, null, null) : target.get();
  }

  @Hidden
  @Redirect(value = "java/util/function/Function.apply", onlyIn = STAGES)
  public static Object apply(Function<Object, ?> target, Object value) {
    return isTask(target) ? run(Entry.FUNCTION, target, value, null) : target.apply(value);
  }

  @Hidden
  @Redirect(value = "java/util/function/BiFunction.apply", onlyIn = STAGES)
  public static Object apply(BiFunction<Object, Object, ?> target, Object first, Object second) {
    return isTask(target)
        ? run(Entry.BI_FUNCTION, target, first, second)
        : target.apply(first, second);
  }

  @Hidden
  @Redirect(value = "java/util/function/Consumer.accept", onlyIn = STAGES)
  public static void accept(Consumer<Object> target, Object value) {
    if (isTask(target)) {
      run(Entry.CONSUMER, target, value, null);
    } else {
      target.accept(value);
    }
  }

  @Hidden
  @Redirect(value = "java/util/function/BiConsumer.accept", onlyIn = STAGES)
  public static void accept(BiConsumer<Object, Object> target, Object first, Object second) {
    if (isTask(target)) {
      run(Entry.BI_CONSUMER, target, first, second);
    } else {
      target.accept(first, second);
    }
  }

  @Hidden
  @Intercept(value = "java/util/concurrent/RecursiveAction.exec", when = "isTask")
  public static boolean execAction(Object target) {
    return (Boolean) run(Entry.RECURSIVE_ACTION, target, null, null);
  }

  @Hidden
  @Intercept(value = "java/util/concurrent/RecursiveTask.exec", when = "isTask")
  public static boolean execTask(Object target) {
    return (Boolean) run(Entry.RECURSIVE_TASK, target, null, null);
  }

  @Hidden
  @Intercept(value = "java/util/concurrent/CountedCompleter.exec", when = "isTask")
  public static boolean execCompleter(Object target) {
    return (Boolean) run(Entry.COUNTED_COMPLETER, target, null, null);
  }

  @Hidden
  @Intercept(value = PIPELINE + "wrapAndCopyInto", when = "isPartOfStream")
  public static Object wrapAndCopyInto(Object pipeline, Object sink, Object spliterator) {
    run(new Task(Entry.STREAM, pipeline, sink, spliterator), codeOfStream(pipeline, sink));
    return sink;
  }

  @Hidden
  @Intercept(value = PIPELINE + "copyInto(", when = "isPartOfStream")
  public static void copyInto(Object pipeline, Object sink, Object spliterator) {
    run(new Task(Entry.WRAPPED_STREAM, pipeline, sink, spliterator), codeOfStream(pipeline, sink));
  }

  /** All streams consist of the same classes, so they are told apart by their last function. */
  private static Class<?> codeOfStream(Object pipeline, Object sink) {
    Object function = functionOf(sink);
    for (Object stage = pipeline; stage != null && function == null; stage = previousOf(stage)) {
      function = functionOf(stage);
    }
    return (function != null ? function : sink).getClass();
  }

  /** Returns the first object of the application to which another refers, or null. */
  private static Object functionOf(Object holder) {
    for (Field field : Shape.of(holder.getClass()).layout().fields) {
      Object value = field.isReference ? Heap.U.getReference(holder, field.localOffset) : null;
      if (isOfApplication(value) && !value.getClass().isArray()) {
        return value;
      }
    }
    return null;
  }

  private static Object previousOf(Object stage) {
    for (Field field : Shape.of(stage.getClass()).layout().fields) {
      if (field.name.equals("previousStage")) {
        return Heap.U.getReference(stage, field.localOffset);
      }
    }
    return null;
  }

  @Hidden
  private static Object run(Entry entry, Object target, Object first, Object second) {
    return run(new Task(entry, target, first, second), target.getClass());
  }

  @Hidden
  private static Object run(Task task, Class<?> type) {
    ThreadContext context = ThreadContext.of(Thread.currentThread());
    context.isInTask = true;
    try {
      Worker worker = Worker.of(context.thread);
      Scheduler.Code code = Scheduler.codeOf(type);
      if (code.isTiny() && (worker == null || !worker.isPlacedByUser())) {
        return runTiny(task, code);
      }
      Scheduler.Run run = new Scheduler.Run(code, worker);
      Trip trip = new Trip(worker, run.rank);
      try {
        return run.rank != Job.rank() && trip.take(task) ? trip.outcome() : task.invoke();
      } finally {
        if (trip.isTaken()) {
          run.finishTrip(trip.cpuNanos());
        } else {
          run.finish();
        }
      }
    } finally {
      context.isInTask = false;
    }
  }

  @Hidden
  private static Object runTiny(Task task, Scheduler.Code code) {
    long start = System.nanoTime();
    try {
      return task.invoke();
    } finally {
      code.afterTinyTask(System.nanoTime() - start);
    }
  }
}
