package scifs.jvm.gateway;

import scifs.jvm.job.Job;
import scifs.jvm.job.Node;

/** Says where the calls on a bound object go. An object gets its link when it is shared. */
final class Link implements Route {
  final Node owner;

  /** The object of another JVM that this one stands for everywhere, or null. */
  final Object delegate;

  /** How this JVM has used the object, if that is a file. Each JVM has its own value. */
  FileAccess access;

  /** A thread has been placed beside the object. */
  volatile boolean hasThread;

  Link(Node owner, Object delegate) {
    this.owner = owner;
    this.delegate = delegate;
  }

  /** Returns whether other JVMs reach this file through {@link FileAccess}, which calls rank 0. */
  boolean usesFileAccess() {
    return owner == Job.first();
  }

  @Override
  public Object call(Class<?> declaring, String method, Object[] arguments) {
    Callee callee = Callee.of(declaring, method);
    Link link = this;
    if (delegate != null) {
      arguments[0] = delegate;
      link = Links.of(delegate);
    }
    if (link.owner.isHere()) {
      return callee.invoke(arguments);
    }
    if (callee.isOfFile && link.usesFileAccess()) {
      return FileAccess.of(link).call(callee, arguments);
    }
    return Lines.call(link.owner, callee, arguments);
  }
}
