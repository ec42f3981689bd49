package scifs;

import java.nio.charset.StandardCharsets;
import java.util.HashMap;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.function.Supplier;

/**
 * Optional control over a program that runs under {@code scifs java}. Under plain {@code java}, the
 * cluster consists of this JVM.
 */
public final class Cluster {
  private static volatile boolean hasWarnedOfCheckpoints;

  private static final int NAME_BYTES_MAX = 1024;

  private Cluster() {}

  /** Returns the rank of the JVM that runs the current thread, from 0 to {@code size() - 1}. */
  public static int node() {
    return 0;
  }

  /** Returns the number of JVMs in the job. */
  public static int size() {
    return 1;
  }

  /**
   * Starts a thread on the given JVM, instead of on the least loaded one.
   *
   * @throws IndexOutOfBoundsException if the job has no such node
   */
  public static void startAt(Thread thread, int node) {
    start(Objects.requireNonNull(thread), checkRank(node));
  }

  /**
   * Runs a task in the given JVM, and returns its result or throws its exception. The task runs at
   * most once, with the caller's monitors and interrupts but not its thread-local variables. If
   * that JVM dies, the job ends and names it.
   *
   * @throws IndexOutOfBoundsException if the job has no such node
   * @throws IllegalStateException within a transaction, whose body may run again
   */
  @SuppressWarnings("unchecked")
  public static <T> T callAt(int node, Callable<T> task) throws Exception {
    if (Transaction.current() != null) {
      throw new IllegalStateException("a transaction cannot use callAt; run it inside the task");
    }
    return (T) call(checkRank(node), Objects.requireNonNull(task));
  }

  /**
   * Works like {@link #callAt(int, Callable)} in the JVM that {@link #nodeOf} returns. An {@code
   * Integer} is taken as a rank.
   */
  public static <T> T callAt(Object data, Callable<T> task) throws Exception {
    return callAt(rankFor(data), task);
  }

  /** The compiler prefers the overloads for an {@code Object} to unboxing. */
  private static int rankFor(Object data) {
    return data instanceof Integer rank ? rank : nodeOf(data);
  }

  /**
   * Returns the rank of the JVM whose node holds most of an array's elements, or an object's own
   * fields. It does not follow references. Among equals, it prefers the caller's JVM.
   */
  public static int nodeOf(Object data) {
    return locate(Objects.requireNonNull(data));
  }

  /**
   * Creates an executor whose tasks run in the given JVM, on as many threads as that has
   * processors. Shut it down after use, like any thread pool.
   *
   * @throws IndexOutOfBoundsException if the job has no such node
   */
  public static ExecutorService executorAt(int node) {
    return NodePools.create(checkRank(node));
  }

  /**
   * Works like {@link #executorAt(int)} for the JVM that {@link #nodeOf} returns now. An {@code
   * Integer} is taken as a rank.
   */
  public static ExecutorService executorAt(Object data) {
    return executorAt(rankFor(data));
  }

  /**
   * Subscribes to the messages that are sent to this very object from now on, by any program that
   * shares the heap.
   *
   * @throws IllegalStateException if this node has too many subscriptions
   */
  public static Subscription subscribe(Object target) {
    return new Subscription(Objects.requireNonNull(target));
  }

  /**
   * Sends a message to all subscriptions of an object. Sending happens-before receiving. Within a
   * transaction, the message is sent after the commit and before the actions.
   *
   * @return the number of subscriptions that now have the message or a gap in its place, or zero
   *     within a transaction
   * @throws IllegalArgumentException if the payload exceeds {@link Message#PAYLOAD_BYTES_MAX}
   */
  public static int send(Object target, byte[] payload) {
    return post(target, payload, false);
  }

  /** Works like {@link #send}, for one of the subscriptions. They take turns. */
  public static int sendToOne(Object target, byte[] payload) {
    return post(target, payload, true);
  }

  private static int post(Object target, byte[] payload, boolean isForOne) {
    Objects.requireNonNull(target);
    if (payload.length > Message.PAYLOAD_BYTES_MAX) {
      throw new IllegalArgumentException(
          "the message has %d bytes, but the limit is %d; store the data in a shared object"
              .formatted(payload.length, Message.PAYLOAD_BYTES_MAX));
    }
    // Native code cannot read an array that is shared, and a new one is not.
    byte[] copy = payload.clone();
    Transaction current = Transaction.current();
    if (current == null) {
      return Mailboxes.send(target, copy, isForOne);
    }
    current.send(target, copy, isForOne);
    return 0;
  }

  private static int checkRank(int node) {
    if (node < 0 || node >= size()) {
      throw new IndexOutOfBoundsException(
          "the job has the ranks 0 to " + (size() - 1) + ", not " + node);
    }
    return node;
  }

  /**
   * Gives an object a name, or removes the name if the value is null. Names belong to the heap:
   * programs that run with the same {@code --heap-file} see the same names, even at different
   * times.
   *
   * @throws IllegalArgumentException if the name is longer than 1024 bytes
   */
  public static void bind(String name, Object value) {
    exchange(check(name), value, true);
  }

  /**
   * Gives an object a name, unless the name is in use.
   *
   * @return the object that has the name afterwards
   */
  @SuppressWarnings("unchecked")
  public static <T> T bindIfAbsent(String name, T value) {
    return (T) exchange(check(name), Objects.requireNonNull(value), false);
  }

  /**
   * Returns the object with this name, or null if there is none.
   *
   * @throws ClassCastException if the object is not of the given type
   */
  public static <T> T lookup(String name, Class<T> type) {
    return type.cast(exchange(check(name), null, false));
  }

  /**
   * Runs a body that uses {@link Cell}s as one atomic step, and returns its result. Transactions
   * are serializable, never see an inconsistent state, and are all or nothing if their JVM dies.
   *
   * <p>An exception aborts the transaction. The body runs again after a conflict, so it must leave
   * other effects to {@link #afterCommit}, and must not catch {@code Error}. A nested call commits
   * with the outermost one, and aborting it undoes only its own changes.
   */
  public static <T> T atomically(Supplier<T> body) {
    return Transaction.run(body, false);
  }

  /** Works like {@link #atomically(Supplier)}, without a result. */
  public static void atomically(Runnable body) {
    Transaction.run(withoutResult(body), false);
  }

  /**
   * Works like {@link #atomically(Supplier)}, and returns once the transaction is on the replicas
   * of the heap.
   *
   * @throws IllegalStateException if the heap has no replicas
   */
  public static <T> T durably(Supplier<T> body) {
    return Transaction.run(body, true);
  }

  /** Works like {@link #durably(Supplier)}, without a result. */
  public static void durably(Runnable body) {
    Transaction.run(withoutResult(body), true);
  }

  /**
   * Abandons the current attempt of a transaction, which runs again once a cell that it has read
   * has been written. If the thread is interrupted, the transaction throws {@link
   * java.util.concurrent.CancellationException}, and the thread stays interrupted.
   *
   * @return never; the type lets the call stand for any value
   */
  public static <T> T retry() {
    throw Transaction.require("retry").retry();
  }

  /**
   * Runs an action, such as output, once the current transaction has committed, and is durable if
   * that was requested. Actions run in order, and never for an attempt that has not committed.
   */
  public static void afterCommit(Runnable action) {
    Transaction.require("afterCommit").afterCommit(Objects.requireNonNull(action));
  }

  /**
   * Saves the heap and the other files in the directory of {@code scifs java --state}, and returns
   * once they would survive the loss of any one node. After a failure, {@code main} starts again
   * and finds the named objects as they are now. Threads and static fields are not saved.
   *
   * <p>One thread calls this for the whole job, at a time when the named objects are consistent.
   * All threads are paused meanwhile. Monitors are free after a restart, but a {@code Lock} that
   * was held stays locked.
   *
   * <p>Without {@code --state}, as under plain {@code java}, it only prints a warning once.
   */
  public static void checkpoint() {
    if (isRestartable()) {
      saveState();
    } else if (!hasWarnedOfCheckpoints) {
      hasWarnedOfCheckpoints = true;
      System.err.println(
          "scifs: warning: Cluster.checkpoint() saves nothing; start the job with scifs java --state"
              + " DIR");
    }
  }

  private static Supplier<Void> withoutResult(Runnable body) {
    return () -> {
      body.run();
      return null;
    };
  }

  private static String check(String name) {
    if (name.getBytes(StandardCharsets.UTF_8).length > NAME_BYTES_MAX) {
      throw new IllegalArgumentException("a name can have at most " + NAME_BYTES_MAX + " bytes");
    }
    return name;
  }

  // The adapter replaces node(), size() and the following methods.

  static int replicas() {
    return 1;
  }

  static void sync() {
    throw new IllegalStateException("only the heap of scifs java can be synced");
  }

  private static boolean isRestartable() {
    return false;
  }

  private static void saveState() {
    throw new IllegalStateException("only the state of scifs java can be saved");
  }

  /** Throws the task's exception, even if it is a checked one. */
  @SuppressWarnings("unchecked")
  static <E extends Exception> Object call(int node, Callable<?> task) throws E {
    try {
      return task.call();
    } catch (Exception e) {
      throw (E) e;
    }
  }

  private static int locate(Object data) {
    return 0;
  }

  /** Chooses the JVM of a thread that the caller is about to start. */
  static void place(Thread thread, int node) {}

  private static void start(Thread thread, int node) {
    thread.start();
  }

  private static Object exchange(String name, Object value, boolean replace) {
    synchronized (Local.ROOTS) {
      return Local.ROOTS.compute(name, (key, old) -> replace || old == null ? value : old);
    }
  }

  private static final class Local {
    static final Map<String, Object> ROOTS = new HashMap<>();
  }
}
