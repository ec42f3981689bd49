package scifs.jvm.job;

import java.util.ArrayDeque;
import java.util.Map;
import java.util.Queue;
import java.util.concurrent.ConcurrentHashMap;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.heap.ServiceThread;
import scifs.jvm.runtime.object.Jdk;
import scifs.jvm.runtime.type.ClassPool;

/**
 * The state of one class in the whole job.
 *
 * <p>An initializer may hand an instance to other threads and wait for them. They can use it in
 * plain Java, but another JVM must first create a mirror, and only the thread that initializes a
 * class can create instances. In each JVM, the thread that waits in {@link #claim} is that thread,
 * so it creates them for the others.
 */
final class ClassRecord implements ClassPool.Entry {
  private enum State {
    LOADED,
    INITIALIZING,
    INITIALIZED,
    FAILED
  }

  /** A request for a blank instance. The record's monitor guards it. */
  private static final class Order {
    Object instance;
    Error failure;
  }

  /** This JVM's open orders for each class that another JVM is initializing. */
  private static final Map<Class<?>, Queue<Order>> ORDERS = new ConcurrentHashMap<>();

  private final String name;
  private Object statics;
  private State state = State.LOADED;
  private int initializingRank;

  ClassRecord(String name) {
    this.name = name;
  }

  @Override
  public synchronized boolean isInitialized() {
    return state == State.INITIALIZED;
  }

  @Override
  public synchronized boolean isInitializing() {
    return state == State.INITIALIZING;
  }

  @Override
  public synchronized boolean isInitializingInThisThread(Class<?> type) {
    return state == State.INITIALIZING && initializingRank == Job.rank() && isInside(type);
  }

  @Override
  public synchronized Object statics(Object candidate) {
    return statics != null ? statics : (statics = candidate);
  }

  @Override
  public synchronized boolean claim(Class<?> type) {
    boolean isInterrupted = false;
    while (state == State.INITIALIZING) {
      serveOrders(type);
      isInterrupted |= Job.waitUninterruptibly(this);
    }
    ORDERS.remove(type);
    Job.restoreInterrupt(isInterrupted);
    if (state == State.FAILED) {
      throw new NoClassDefFoundError("Could not initialize class " + name);
    }
    boolean isFirst = state == State.LOADED;
    if (isFirst) {
      state = State.INITIALIZING;
      initializingRank = Job.rank();
    }
    return isFirst;
  }

  private void serveOrders(Class<?> type) {
    Queue<Order> orders = ORDERS.get(type);
    while (orders != null && !orders.isEmpty()) {
      Order order = orders.remove();
      try {
        order.instance = Jdk.allocate(type);
      } catch (Error e) {
        order.failure = e;
      }
      notifyAll();
    }
  }

  @Override
  public synchronized Object allocateEarly(Class<?> type) {
    if (state != State.INITIALIZING || initializingRank == Job.rank() || isInside(type)) {
      return null;
    }
    if (!ORDERS.containsKey(type)) {
      // If another thread is in claim() already, this one merely waits for it.
      new ServiceThread("scifs-initializer", () -> initialize(type)).start();
      ORDERS.put(type, new ArrayDeque<>());
    }
    Order order = new Order();
    ORDERS.get(type).add(order);
    notifyAll();
    boolean isInterrupted = false;
    while (state == State.INITIALIZING && order.instance == null && order.failure == null) {
      isInterrupted |= Job.waitUninterruptibly(this);
    }
    Job.restoreInterrupt(isInterrupted);
    if (order.failure != null) {
      throw order.failure;
    }
    return order.instance;
  }

  /** A thread that waits for rank 0 to initialize a class runs the calls that come back. */
  private static boolean isInside(Class<?> type) {
    return StackWalker.getInstance(StackWalker.Option.RETAIN_CLASS_REFERENCE)
        .walk(
            frames ->
                frames.anyMatch(
                    frame ->
                        frame.getDeclaringClass() == type
                            && frame.getMethodName().equals("<clinit>")));
  }

  private static void initialize(Class<?> type) {
    try {
      Heap.U.ensureClassInitialized(type);
    } catch (LinkageError e) {
      // The JVM remembers the failure, and reports it to each thread that uses the class.
    }
  }

  @Override
  public synchronized void complete(boolean isSuccessful) {
    state = isSuccessful ? State.INITIALIZED : State.FAILED;
    notifyAll();
  }
}
