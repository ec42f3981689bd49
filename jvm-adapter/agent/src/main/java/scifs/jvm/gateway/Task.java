package scifs.jvm.gateway;

import java.util.concurrent.Callable;
import java.util.function.BiConsumer;
import java.util.function.BiFunction;
import java.util.function.Consumer;
import java.util.function.Function;
import java.util.function.Supplier;
import jdk.internal.vm.annotation.Hidden;
import scifs.jvm.patch.Bridge;

/** A call with which a pool enters the application's code. Unused arguments are null. */
final class Task {
  enum Entry {
    RUNNABLE,
    CALLABLE,
    SUPPLIER,
    FUNCTION,
    BI_FUNCTION,
    CONSUMER,
    BI_CONSUMER,
    RECURSIVE_ACTION,
    RECURSIVE_TASK,
    COUNTED_COMPLETER,
    /** A part of a parallel stream. The arguments are a sink and a spliterator. */
    STREAM,
    /** The same, with a sink that the stages have wrapped already. */
    WRAPPED_STREAM
  }

  private static final Entry[] ENTRIES = Entry.values();

  private final Entry entry;
  private final Object target;
  private final Object first;
  private final Object second;

  Task(Entry entry, Object target, Object first, Object second) {
    this.entry = entry;
    this.target = target;
    this.first = first;
    this.second = second;
  }

  void write(Message message) {
    message.putLong(entry.ordinal());
    message.putObject(target);
    message.putObject(first);
    message.putObject(second);
  }

  static Task read(Message message) {
    Entry entry = ENTRIES[(int) message.getLong()];
    return new Task(entry, message.getValue(), message.getValue(), message.getValue());
  }

  /** Makes the call in this JVM. A checked exception passes through unchanged. */
  @Hidden
  @SuppressWarnings("unchecked")
  Object invoke() {
    Object result = null;
    switch (entry) {
      case RUNNABLE -> ((Runnable) target).run();
      case CALLABLE -> result = call((Callable<?>) target);
      case SUPPLIER -> result = ((Supplier<?>) target).get();
      case FUNCTION -> result = ((Function<Object, ?>) target).apply(first);
      case BI_FUNCTION -> result = ((BiFunction<Object, Object, ?>) target).apply(first, second);
      case CONSUMER -> ((Consumer<Object>) target).accept(first);
      case BI_CONSUMER -> ((BiConsumer<Object, Object>) target).accept(first, second);
      case RECURSIVE_ACTION -> result = execAction(target);
      case RECURSIVE_TASK -> result = execTask(target);
      case COUNTED_COMPLETER -> result = execCompleter(target);
      case STREAM -> wrapAndCopyInto(target, first, second);
      case WRAPPED_STREAM -> copyInto(target, first, second);
    }
    return result;
  }

  @Hidden
  private static Object call(Callable<?> callable) {
    try {
      return callable.call();
    } catch (Exception e) {
      throw Callee.rethrow(e);
    }
  }

  @Hidden
  @Bridge("java/util/concurrent/RecursiveAction.exec")
  private static native boolean execAction(Object task);

  @Hidden
  @Bridge("java/util/concurrent/RecursiveTask.exec")
  private static native boolean execTask(Object task);

  @Hidden
  @Bridge("java/util/concurrent/CountedCompleter.exec")
  private static native boolean execCompleter(Object task);

  @Hidden
  @Bridge("java/util/stream/AbstractPipeline.wrapAndCopyInto")
  private static native Object wrapAndCopyInto(Object pipeline, Object sink, Object spliterator);

  @Hidden
  @Bridge("java/util/stream/AbstractPipeline.copyInto(")
  private static native void copyInto(Object pipeline, Object sink, Object spliterator);
}
