package scifs.jvm.gateway;

import java.util.ArrayDeque;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Predicate;
import scifs.jvm.job.Job;
import scifs.jvm.job.Node;
import scifs.jvm.runtime.barrier.NativeMonitors;
import scifs.jvm.runtime.heap.ServiceThread;
import scifs.jvm.runtime.monitor.Handovers;
import scifs.jvm.runtime.monitor.SharedMonitors;
import scifs.jvm.runtime.monitor.ThreadContext;
import scifs.jvm.runtime.symbol.Stubs;

/** Finds a {@link Line} for each call. There are as many as there have been concurrent calls. */
final class Lines {
  /** The caller's ends that are not in use, by the rank of their proxy. */
  private static final Map<Integer, ArrayDeque<Line>> IDLE = new HashMap<>();

  /** The state of this JVM's proxies, by the address of their message slot. */
  private static final Map<Long, Interrupts> PROXIES = new ConcurrentHashMap<>();

  /** The line whose request the current thread is running, or null. */
  private static final ThreadLocal<Line> SERVED = new ThreadLocal<>();

  private static ThreadGroup mainGroup;

  private Lines() {}

  static void initialize() {
    mainGroup = Thread.currentThread().getThreadGroup();
  }

  /** Runs a method in another JVM of this job. */
  static Object call(Node node, Callee callee, Object[] arguments) {
    Line served = SERVED.get();
    if (served != null && served.peer == node) {
      return callBack(served, callee, arguments);
    }
    int rank = Job.rankOf(node);
    if (rank < 0) {
      throw Stubs.refusal(
          callee.declaring.getName()
              + " works only in the job that created it; create it again in this job");
    }
    callee.countForwarded(rank);
    ThreadContext.ownActivity().countExchange();
    Line line = takeIdle(rank);
    if (line == null) {
      line = new Line(node);
    }
    line.outer = served;
    try {
      return line.call(callee, arguments, representedIn(callee));
    } finally {
      if (line.isIdle()) {
        putIdle(rank, line);
      }
    }
  }

  /** Runs a method on the thread that is waiting at the other end of a line. */
  static Object callBack(Line line, Callee callee, Object[] arguments) {
    Thread represented = representedIn(callee);
    Line served = SERVED.get();
    // Loading a class while the message is written or read may cause another call.
    SERVED.set(null);
    try {
      return line.call(callee, arguments, represented);
    } finally {
      SERVED.set(served);
    }
  }

  private static Thread representedIn(Callee callee) {
    return callee.representsCaller() ? Callers.represented() : null;
  }

  /** Runs a static method that is not overloaded in another JVM. */
  static Object callStatic(Node node, Class<?> declaring, String name, Object... arguments) {
    return call(node, Callee.named(declaring, name), arguments);
  }

  private static synchronized Line takeIdle(int rank) {
    ArrayDeque<Line> lines = IDLE.get(rank);
    return lines == null ? null : lines.pollLast();
  }

  private static synchronized void putIdle(int rank, Line line) {
    IDLE.computeIfAbsent(rank, key -> new ArrayDeque<>()).addLast(line);
  }

  /** Runs a request that has arrived on a line. */
  static void runFor(Line line, Request request) {
    Line outer = SERVED.get();
    SERVED.set(line);
    Callee outerCallee = line.running;
    Thread outerRepresented = line.represented;
    line.running = request.callee();
    line.represented = request.represented();
    Predicate<Object> outerLender = SharedMonitors.setLender(new Lender(line.peer));
    int nativeMonitors = NativeMonitors.count();
    request.run();
    NativeMonitors.requireNoneAdded(nativeMonitors);
    SharedMonitors.setLender(outerLender);
    line.running = outerCallee;
    line.represented = outerRepresented;
    SERVED.set(outer);
  }

  /** Asks the thread at the other end of the served line whether it holds a monitor. */
  private record Lender(Node peer) implements Predicate<Object> {
    @Override
    public boolean test(Object object) {
      return (Boolean) callStatic(peer, Lines.class, "holdsMonitor", object);
    }
  }

  static boolean holdsMonitor(Object object) {
    return Handovers.takeOverIfHeld(object);
  }

  /** Returns the JVM of the caller if the current thread is a proxy, or null. */
  static Node caller() {
    Line served = SERVED.get();
    return served != null && served.isOfProxy() ? served.peer : null;
  }

  /**
   * Returns the JVM for which the current thread is running one of the JDK's methods, or null. A
   * task of {@code Cluster.callAt} is not such a method, and has a thread of its own.
   */
  static Node callerOfJdk() {
    Line served = SERVED.get();
    return served != null && served.running.isOfJdk() ? served.peer : null;
  }

  /** Returns the line that leads to the thread which the current one represents, or null. */
  static Line toRepresented() {
    Line line = SERVED.get();
    // A proxy that has called a third JVM may be running a call back from there.
    while (line != null && !line.isOfProxy()) {
      line = line.outer;
    }
    return line != null && line.represented != null ? line : null;
  }

  static void startProxy(Node node, Memory memory) {
    Node caller = Job.here();
    node.post(() -> {
      Line line = new Line(caller, memory, interruptsOf(memory));
      new ServiceThread(mainGroup, "scifs-proxy", line::serve).start();
      return null;
    });
  }

  static void interruptProxy(Node node, Memory memory, long call) {
    node.post(() -> {
      interruptsOf(memory).interrupt(call);
      return null;
    });
  }

  private static Interrupts interruptsOf(Memory memory) {
    return PROXIES.computeIfAbsent(memory.address, address -> new Interrupts());
  }
}
