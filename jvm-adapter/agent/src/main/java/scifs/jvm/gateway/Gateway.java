package scifs.jvm.gateway;

import java.util.Optional;
import scifs.jvm.job.Chatter;
import scifs.jvm.job.Job;
import scifs.jvm.job.Node;
import scifs.jvm.runtime.object.Jdk;

/** Starts this package, and provides the route to rank 0. */
public final class Gateway {
  private Gateway() {}

  /** Must be called before the first object is shared. */
  public static void start() {
    Links.install();
    ForwardedHandle.install();
    Buffers.install();
    new OwnObjects().install();
    Lines.initialize();
    Node.setForwarding(Callers::call);
    Directories.initialize();
    NativeCode.initialize();
  }

  /** Returns whether the job has several JVMs. */
  static boolean isActive() {
    return Job.size() > 1 && Job.isActive();
  }

  static boolean isRemote() {
    return Job.rank() > 0 && Job.isActive();
  }

  /**
   * Returns the route to rank 0, or null on rank 0. The operation may depend on earlier output, so
   * rank 0 writes that first.
   */
  static Route first() {
    if (isRemote()) {
      return to(Job.first());
    }
    Chatter.countHandover();
    Descriptors.writeDeferred();
    return null;
  }

  static Route to(Node node) {
    return (declaring, method, arguments) ->
        Lines.call(node, Callee.of(declaring, method), arguments);
  }

  /** Names the innermost method of the application on the current stack, for a message. */
  static Optional<String> applicationMethod() {
    return StackWalker.getInstance(StackWalker.Option.RETAIN_CLASS_REFERENCE)
        .walk(frames ->
            frames
                .filter(frame -> !Jdk.contains(frame.getDeclaringClass().getModule()))
                .findFirst())
        .map(frame -> frame.getClassName() + "." + frame.getMethodName());
  }

  static void warn(String message) {
    System.err.println("scifs: " + message);
  }
}
