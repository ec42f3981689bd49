package scifs.jvm.job;

import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.util.LinkedHashSet;
import java.util.Queue;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ConcurrentLinkedQueue;
import scifs.jvm.rewrite.Names;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.heap.ServiceThread;
import scifs.jvm.runtime.object.Jdk;
import scifs.jvm.runtime.type.ClassPool;
import scifs.jvm.runtime.type.Shape;

/**
 * Creates the mirrors of instances that a static initializer in another JVM has handed out.
 *
 * <p>The initializer may wait for the users of an instance of its class or of a subclass. Here,
 * only the thread that initializes the class can create such an instance. That is the thread which
 * waits in {@link ClassRecord#claim}, so it fills the orders of the others.
 */
final class EarlyInstances {
  /** A request for a blank instance. The monitor of the awaited class's record guards the flags. */
  static final class Order {
    private final Class<?> type;

    /** The type or supertype whose initializer another JVM is running. */
    private final Class<?> awaited;

    /**
     * The lowest of the type's supertypes, or the type itself, whose initialization has not ended
     * in that JVM. Only a thread that is initializing the root may fill the order. Any other would
     * initialize it then, and so before its superclass has finished.
     */
    private final Class<?> root;

    private Object instance;
    private Error failure;
    boolean isTaken;
    boolean isFilled;

    private Order(Class<?> type, Class<?> awaited, Class<?> root) {
      this.type = type;
      this.awaited = awaited;
      this.root = root;
    }

    void fill() {
      try {
        instance = Jdk.allocate(type);
      } catch (Error e) {
        failure = e;
      }
    }
  }

  private static final Queue<Order> ORDERS = new ConcurrentLinkedQueue<>();

  /** The classes for which a service thread is in {@link #initialize}. */
  private static final Set<Class<?>> ROOTS = ConcurrentHashMap.newKeySet();

  /** The class that such a thread is initializing, or null in any other. */
  private static final ThreadLocal<Class<?>> OWN_ROOT = new ThreadLocal<>();

  private EarlyInstances() {}

  /** Returns null if the caller can create the instance without waiting for another JVM. */
  static Object allocate(Class<?> type) {
    Set<Class<?>> supertypes = new LinkedHashSet<>();
    addUninitialized(type, supertypes);
    for (Class<?> supertype : supertypes) {
      ClassRecord record = (ClassRecord) ClassPool.installed().entryOf(supertype);
      Node node = record.initializingElsewhere();
      if (node != null && isInitializedBefore(supertype) && !isInside(supertype)) {
        Class<?> root = supertype == type ? type : node.call(() -> findRoot(type, supertype));
        Object instance = place(new Order(type, supertype, root), record);
        if (instance != null) {
          return instance;
        }
      }
    }
    return null;
  }

  /** Adds the types that the job initializes once, in the order in which the JVM would. */
  private static void addUninitialized(Class<?> type, Set<Class<?>> types) {
    if (type == null || Jdk.contains(type.getModule())) {
      return;
    }
    addUninitialized(type.getSuperclass(), types);
    for (Class<?> implemented : type.getInterfaces()) {
      addUninitialized(implemented, types);
    }
    if (Heap.U.shouldBeInitialized(type) && Shape.of(type).constant(Names.STATIC_LAYOUT) != null) {
      types.add(type);
    }
  }

  /** An interface precedes the classes that implement it only if it has code for instances. */
  private static boolean isInitializedBefore(Class<?> supertype) {
    if (!supertype.isInterface()) {
      return true;
    }
    for (Method method : supertype.getDeclaredMethods()) {
      if ((method.getModifiers() & (Modifier.ABSTRACT | Modifier.STATIC)) == 0) {
        return true;
      }
    }
    return false;
  }

  /** Runs in the JVM of the initializer. */
  private static Class<?> findRoot(Class<?> type, Class<?> awaited) {
    Class<?> candidate = type;
    while (awaited.isAssignableFrom(candidate)) {
      if (Heap.U.shouldBeInitialized(candidate)) {
        return candidate;
      }
      candidate = candidate.getSuperclass();
    }
    return awaited;
  }

  /** Returns null if the initializer has ended first. */
  private static Object place(Order order, ClassRecord record) {
    ORDERS.add(order);
    if (ROOTS.add(order.root)) {
      // If another thread is in claim() already, this one merely waits for it.
      new ServiceThread("scifs-initializer", () -> initialize(order.root)).start();
    }
    record.awaitFilling(order);
    ORDERS.remove(order);
    if (order.failure != null) {
      throw order.failure;
    }
    return order.instance;
  }

  private static void initialize(Class<?> root) {
    OWN_ROOT.set(root);
    try {
      Heap.U.ensureClassInitialized(root);
    } catch (LinkageError e) {
      // The JVM remembers the failure, and reports it to each thread that uses the class.
    } finally {
      ROOTS.remove(root);
    }
  }

  /**
   * Returns an order that the thread which waits for a class can fill, or null. Requires the
   * monitor of the class's record.
   */
  static Order takeOrder(Class<?> awaited) {
    Class<?> ownRoot = OWN_ROOT.get();
    for (Order order : ORDERS) {
      boolean hasRoot =
          order.root == awaited || ownRoot != null && order.root.isAssignableFrom(ownRoot);
      if (order.awaited == awaited && !order.isTaken && hasRoot) {
        order.isTaken = true;
        return order;
      }
    }
    return null;
  }

  /** A thread that waits for rank 0 to initialize a class runs the calls that come back. */
  private static boolean isInside(Class<?> type) {
    return StackWalker.getInstance(StackWalker.Option.RETAIN_CLASS_REFERENCE)
        .walk(frames ->
            frames.anyMatch(frame ->
                frame.getDeclaringClass() == type && frame.getMethodName().equals("<clinit>")));
  }
}
