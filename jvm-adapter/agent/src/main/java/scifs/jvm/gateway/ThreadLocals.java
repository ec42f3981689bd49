package scifs.jvm.gateway;

import scifs.jvm.job.Node;
import scifs.jvm.patch.Forward;
import scifs.jvm.runtime.heap.ServiceThread;
import scifs.jvm.runtime.object.Identities;
import scifs.jvm.runtime.object.Jdk;

/**
 * Gives a proxy the thread-local variables of its caller. A forwarded method may call the
 * application, as native code does and as the JDK's HTTP server does with its filters.
 */
public final class ThreadLocals {
  private ThreadLocals() {}

  @Forward({
    "java/lang/ThreadLocal.get()",
    "java/lang/ThreadLocal.remove()",
    "java/lang/ThreadLocal.set(Ljava/lang/Object;)"
  })
  public static Route routeToCaller(ThreadLocal<?> variable) {
    return Thread.currentThread() instanceof ServiceThread ? routeInService(variable) : null;
  }

  private static Route routeInService(ThreadLocal<?> variable) {
    if (!Gateway.isActive() || isOfJdk(variable)) {
      return null;
    }
    Node caller = Lines.representedCaller();
    return caller == null ? null : Gateway.to(caller);
  }

  /**
   * The variables of the JDK and of the adapter describe the thread that really runs. They are
   * constants, or have a subclass of their own, like that of a read lock.
   */
  private static boolean isOfJdk(ThreadLocal<?> variable) {
    Class<?> type = variable.getClass();
    return Identities.findIfListed(variable) != null
        || Jdk.contains(type.getModule()) && !type.getPackageName().equals("java.lang");
  }
}
