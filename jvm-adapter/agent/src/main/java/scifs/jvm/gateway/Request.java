package scifs.jvm.gateway;

import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.List;
import scifs.jvm.job.Streams;
import scifs.jvm.runtime.barrier.Statics;
import scifs.jvm.runtime.monitor.SharedMonitors;
import scifs.jvm.runtime.monitor.ThreadContext;
import scifs.jvm.runtime.object.Addresses;

/** A forwarded call in the JVM that runs it, and the format of its two messages. */
final class Request {
  /** Stands for the size of the buffer if the call has none. */
  private static final int NO_BUFFER = -1;

  private Callee callee;
  private Object[] arguments;
  private Thread represented;
  private long[] monitors;
  private long[] initializers;
  private boolean isUnordered;

  /** Stands in for the caller's buffers, or is null. */
  private ByteBuffer buffer;

  private Object result;
  private Throwable failure;

  private Request() {}

  /** The buffers are null unless the call transfers bytes. */
  static void write(
      Message message,
      Callee callee,
      Object[] arguments,
      Thread represented,
      ByteBuffer[] buffers,
      Ordering ordering) {
    message.putValue(callee.declaring);
    message.putValue(callee.key);
    message.putLong(arguments.length);
    for (int i = 0; i < arguments.length; i++) {
      message.putValue(buffers != null && Transfer.isBuffer(i) ? null : arguments[i]);
    }
    message.putValue(represented);
    // Sharing the arguments may have turned some of the thread's monitors into shared ones.
    message.putLongs(SharedMonitors.held());
    message.putLongs(Statics.runningInitializers());
    message.putBoolean(ordering == Ordering.NONE);
    int bytes = buffers == null ? NO_BUFFER : (int) Transfer.remaining(buffers);
    message.putLong(bytes);
    if (buffers != null && !callee.transfer.isRead) {
      Transfer.gather(buffers, message.putBytes(bytes));
    }
  }

  /** An argument that this JVM cannot load makes the call fail. */
  static Request read(Message message) {
    Request request = new Request();
    try {
      request.parse(message);
    } catch (RuntimeException | Error e) {
      request.failure = e;
    }
    return request;
  }

  private void parse(Message message) {
    callee = Callee.of((Class<?>) message.getValue(), (String) message.getValue());
    arguments = new Object[(int) message.getLong()];
    for (int i = 0; i < arguments.length; i++) {
      arguments[i] = message.getValue();
    }
    represented = (Thread) message.getValue();
    monitors = message.getLongs();
    initializers = message.getLongs();
    isUnordered = message.getBoolean();
    int bytes = (int) message.getLong();
    if (bytes != NO_BUFFER) {
      buffer = ByteBuffer.allocate(bytes);
      if (!callee.transfer.isRead) {
        buffer.put(message.getBytes()).flip();
      }
      callee.transfer.substitute(arguments, buffer);
    }
  }

  /** Returns null if the request could not be read. */
  Callee callee() {
    return callee;
  }

  /** Returns the thread on whose behalf the method runs, or null. */
  Thread represented() {
    return represented;
  }

  /** Returns whether the caller must see this JVM's stores once it has the reply. */
  boolean isReplyOrdered() {
    return !isUnordered || failure != null;
  }

  void run() {
    if (failure != null) {
      return;
    }
    ThreadContext context = ThreadContext.of(Thread.currentThread());
    long[] outerInitializers = context.initializersOfCaller;
    context.initializersOfCaller = initializers;
    SharedMonitors.borrow(monitors);
    try {
      Descriptors.writeDeferred();
      if (callee.isOfFile) {
        // The file may be the standard output under another name.
        Streams.writeBuffered();
      }
      result = Buffers.copyIfNative(callee.invoke(arguments));
    } catch (Throwable e) {
      failure = e;
    } finally {
      SharedMonitors.giveBack(monitors);
      context.initializersOfCaller = outerInitializers;
    }
  }

  void writeReply(Message message) {
    int count = buffer == null ? 0 : callee.transfer.countOf(buffer, result, failure != null);
    // An exception that is shared already has been thrown before, and keeps its stack trace.
    message.putBoolean(failure != null && !Addresses.isShared(failure));
    message.putValue(failure);
    message.putValue(result);
    message.putLong(count);
    if (count > 0 && callee.transfer.isRead) {
      message.putBytes(count).put(buffer.array(), 0, count);
    }
  }

  /** Updates the caller's buffers, and returns the result or throws the exception. */
  static Object readReply(Message message, Callee callee, ByteBuffer[] buffers) {
    boolean isNewFailure = message.getBoolean();
    Throwable failure = (Throwable) message.getValue();
    Object result = message.getValue();
    int count = (int) message.getLong();
    if (count > 0 && callee.transfer.isRead) {
      Transfer.scatter(message.getBytes(), buffers);
    } else if (count > 0) {
      Transfer.advance(buffers, count);
    }
    if (isNewFailure) {
      appendCaller(failure);
    }
    if (failure != null) {
      throw Callee.rethrow(failure);
    }
    return result;
  }

  /** Replaces the frames of the proxy with those of the caller. */
  private static void appendCaller(Throwable failure) {
    List<StackTraceElement> frames = new ArrayList<>(List.of(failure.getStackTrace()));
    while (!frames.isEmpty()
        && frames.get(frames.size() - 1).getClassName().equals(Thread.class.getName())) {
      frames.remove(frames.size() - 1);
    }
    // The forwarded method is at the end of the one list and at the start of the other.
    List<StackTraceElement> own = List.of(new Throwable().getStackTrace());
    frames.addAll(own.subList(Math.min(1, own.size()), own.size()));
    failure.setStackTrace(frames.toArray(new StackTraceElement[0]));
  }
}
