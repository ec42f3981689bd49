package scifs.jvm.gateway;

import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import scifs.jvm.job.Job;
import scifs.jvm.job.Node;
import scifs.jvm.job.ThreadAttributes;
import scifs.jvm.job.Variables;
import scifs.jvm.patch.Forward;
import scifs.jvm.patch.Intercept;
import scifs.jvm.patch.OnEntry;
import scifs.jvm.patch.Redirect;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.heap.ServiceThread;
import scifs.jvm.runtime.object.Identities;

/**
 * Lets a proxy <em>represent</em> its caller: it has that thread's locks and thread-local
 * variables. A forwarded method may call the application, as native code does and as the JDK's HTTP
 * server does with its filters.
 */
public final class Callers {
  private Callers() {}

  /** Holds state, which this class must not have while the JVM starts. */
  private static final class Reported {
    static final Set<String> USES = ConcurrentHashMap.newKeySet();
  }

  /** Runs a task in another JVM, on a thread that represents the current one. */
  static Object call(Node node, Node.Task<?> task) {
    return Lines.callStatic(node, Callers.class, "run", task);
  }

  static Object run(Node.Task<?> task) throws Exception {
    return task.run();
  }

  private static boolean mayBeProxy() {
    return Thread.currentThread() instanceof ServiceThread && Gateway.isActive();
  }

  /** Returns null unless the current thread represents another. */
  private static Line lineToCaller() {
    return mayBeProxy() ? Lines.toRepresented() : null;
  }

  /**
   * Returns the thread that the current one represents, or else itself. The locks use this only to
   * identify their owner. Their queues are in another class, and have the thread that really parks.
   */
  @Redirect(
      value = "java/lang/Thread.currentThread",
      onlyIn = {
        "java/util/concurrent/locks/ReentrantLock",
        "java/util/concurrent/locks/ReentrantReadWriteLock"
      })
  public static Thread represented() {
    Thread current = Thread.currentThread();
    Line line = current instanceof ServiceThread ? lineToCaller() : null;
    return line == null ? current : line.represented;
  }

  /** The application must get the proxy itself, because it may unpark or interrupt the result. */
  @Redirect(value = "java/lang/Thread.currentThread", applicationOnly = true)
  public static Thread currentThread() {
    Thread current = Thread.currentThread();
    if (current instanceof ServiceThread) {
      warnIfRepresenting("Thread.currentThread()");
    }
    return current;
  }

  @OnEntry("java/lang/ScopedValue.findBinding since 21")
  public static void beforeFindingBinding(Object value) {
    if (mayBeProxy() && Identities.findIfListed(value) == null) {
      warnIfRepresenting("a ScopedValue");
    }
  }

  /** A new thread inherits its group and its thread-local variables from the proxy. */
  @OnEntry("java/lang/Thread.start(")
  public static void beforeStarting(Thread thread) {
    if (!(thread instanceof ServiceThread)
        && lineToCaller() != null
        && Gateway.applicationMethod().isPresent()) {
      warnIfRepresenting("Thread.start()");
    }
  }

  /**
   * A request cannot carry the context loader, because creating its mirror may need requests. The
   * proxy therefore takes it from the caller's shared {@code Thread} when it is needed.
   */
  @Intercept(value = "java/lang/Thread.getContextClassLoader", when = "hasSharedContextLoader")
  public static ClassLoader getContextLoader(Thread thread) {
    return ThreadAttributes.getContextLoader(holderOfContextLoader(thread));
  }

  public static boolean hasSharedContextLoader(Thread thread) {
    return ThreadAttributes.isShared(holderOfContextLoader(thread));
  }

  @Forward("java/lang/Thread.setContextClassLoader")
  public static Route routeToRepresented(Thread thread) {
    return holderOfContextLoader(thread) != thread ? Callers::callOnRepresented : null;
  }

  /** Returns the thread whose context class loader counts as that of the given one. */
  private static Thread holderOfContextLoader(Thread thread) {
    boolean isRepresenting = thread == Thread.currentThread() && represented() != thread;
    return isRepresenting && !isCreatingService() ? represented() : thread;
  }

  /** The adapter creates its own threads in places where it must not wait for another JVM. */
  private static boolean isCreatingService() {
    return Thread.holdsLock(Heap.LOCK)
        || StackWalker.getInstance().walk(frames -> frames.anyMatch(Callers::constructsService));
  }

  private static boolean constructsService(StackWalker.StackFrame frame) {
    return frame.getClassName().equals(ServiceThread.class.getName())
        && frame.getMethodName().equals("<init>");
  }

  private static Object callOnRepresented(Class<?> declaring, String method, Object[] arguments) {
    represented().setContextClassLoader((ClassLoader) arguments[1]);
    return null;
  }

  private static void warnIfRepresenting(String what) {
    Line line = lineToCaller();
    if (line != null && Reported.USES.add(what)) {
      Job.warnOnce(
          what + " on proxies",
          String.format(
              "%s uses %s, but runs on another thread than its caller \"%s\", whose call was"
                  + " forwarded to rank %d; if that matters, keep the caller there with --place",
              Gateway.applicationMethod().orElse("the program"),
              what,
              line.represented.getName(),
              Job.rank()));
    }
  }

  @Forward({
    "java/lang/ThreadLocal.get()",
    "java/lang/ThreadLocal.remove()",
    "java/lang/ThreadLocal.set(Ljava/lang/Object;)"
  })
  public static Route routeToCaller(ThreadLocal<?> variable) {
    return mayBeProxy() && !Variables.isOfJdk(variable) && lineToCaller() != null
        ? Callers::callBack
        : null;
  }

  private static Object callBack(Class<?> declaring, String method, Object[] arguments) {
    return Lines.callBack(lineToCaller(), Callee.of(declaring, method), arguments);
  }
}
