package programs;

import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.util.Arrays;
import java.util.Comparator;
import java.util.concurrent.atomic.AtomicInteger;
import scifs.Cluster;

/**
 * Runs a program's cases: its public static methods without parameters, in alphabetical order.
 *
 * <p>Standard output is deterministic. Standard error gets a line {@code pid GROUP PID} for each
 * process in which a thread of that group ran.
 */
public final class Suite {
  /** Code to run on another thread. */
  public interface Action {
    void run() throws Throwable;
  }

  /** Code that computes a value on another thread. */
  public interface Source<T> {
    T get() throws Throwable;
  }

  /** Code to run on several threads, each with its own index. */
  public interface Worker {
    void run(int index) throws Throwable;
  }

  private static final class Outcome<T> {
    T value;
    Throwable failure;
  }

  private static final AtomicInteger STARTED = new AtomicInteger();
  private static String currentCase = "";
  private static String reportedPids = "";

  private Suite() {}

  /** Runs all cases, or those that the arguments name. An argument {@code -NAME} omits a case. */
  public static void run(Class<?> program, String[] args) throws IllegalAccessException {
    reportPid("threads");
    Method[] methods = program.getDeclaredMethods();
    Arrays.sort(methods, Comparator.comparing(Method::getName));
    int count = 0;
    for (Method method : methods) {
      if (isCase(method) && isSelected(method.getName(), args)) {
        count++;
        currentCase = method.getName();
        try {
          method.invoke(null);
        } catch (InvocationTargetException e) {
          print("FAILED", e.getCause());
          e.getCause().printStackTrace();
        }
      }
    }
    System.out.println(count == 0 ? "FAILED: no such case" : "cases run: " + count);
  }

  private static boolean isCase(Method method) {
    return Modifier.isPublic(method.getModifiers())
        && Modifier.isStatic(method.getModifiers())
        && method.getParameterCount() == 0
        && !method.isSynthetic();
  }

  private static boolean isSelected(String name, String[] args) {
    boolean selected = true;
    for (String arg : args) {
      if (arg.equals(name) || arg.equals("-" + name)) {
        return arg.equals(name);
      }
      selected &= arg.startsWith("-");
    }
    return selected;
  }

  /** Prints the values on one line, after the name of the case. */
  public static void print(Object... values) {
    String line = currentCase + ":";
    for (Object value : values) {
      boolean array = value != null && value.getClass().isArray();
      String text = array ? Arrays.deepToString(new Object[] {value}) : String.valueOf(value);
      line += " " + (array ? text.substring(1, text.length() - 1) : text);
    }
    System.out.println(line);
  }

  public static long pid() {
    return ProcessHandle.current().pid();
  }

  /** Reports the calling thread's process on standard error, once for each group. */
  public static synchronized void reportPid(String group) {
    String line = "pid " + group + " " + pid() + "\n";
    if (!reportedPids.contains(line)) {
      reportedPids += line;
      System.err.print(line);
    }
  }

  /** Computes a value on a new thread, in another process if there is one. */
  public static <T> T compute(Source<T> source) {
    Outcome<T> outcome = new Outcome<>();
    Thread thread =
        new Thread(() -> {
          try {
            reportPid("threads");
            outcome.value = source.get();
          } catch (Throwable e) {
            outcome.failure = e;
          }
        });
    join(start(thread));
    if (outcome.failure != null) {
      throw rethrow(outcome.failure);
    }
    return outcome.value;
  }

  /** Runs an action on a new thread, in another process if there is one, and waits for it. */
  public static void remotely(Action action) {
    compute(() -> {
      action.run();
      return null;
    });
  }

  /** Runs a worker on {@code count} concurrent threads and waits for them. */
  public static void parallel(int count, Worker worker) {
    Thread[] threads = new Thread[count];
    for (int i = 0; i < count; i++) {
      int index = i;
      threads[i] = thread(() -> worker.run(index));
      threads[i].start();
    }
    for (Thread thread : threads) {
      join(thread);
    }
  }

  /** Creates a thread that prints the exception that its action throws. */
  public static Thread thread(Action action) {
    return new Thread(() -> {
      try {
        reportPid("threads");
        action.run();
      } catch (Throwable e) {
        print("FAILED", e);
        e.printStackTrace();
      }
    });
  }

  /** Starts a thread in another process, if there is one. */
  public static <T extends Thread> T start(T thread) {
    int others = Math.max(1, Cluster.size() - 1);
    int distance = 1 + STARTED.getAndIncrement() % others;
    Cluster.startAt(thread, (Cluster.node() + distance) % Cluster.size());
    return thread;
  }

  /** Starts an action in another process, if there is one. */
  public static Thread spawn(Action action) {
    return start(thread(action));
  }

  /** Returns what the action throws, or null. */
  public static Throwable failure(Action action) {
    try {
      action.run();
      return null;
    } catch (Throwable e) {
      return e;
    }
  }

  /** Returns the name of the class that the action throws, for messages that are unspecified. */
  public static String thrown(Action action) {
    Throwable failure = failure(action);
    return failure == null ? "nothing" : failure.getClass().getName();
  }

  /** Polls until the condition holds. */
  public static void until(Source<Boolean> condition) {
    try {
      while (!condition.get()) {
        Thread.sleep(1);
      }
    } catch (Throwable e) {
      throw rethrow(e);
    }
  }

  static void join(Thread thread) {
    try {
      thread.join();
    } catch (InterruptedException e) {
      throw rethrow(e);
    }
  }

  @SuppressWarnings("unchecked")
  private static <E extends Throwable> E rethrow(Throwable failure) throws E {
    throw (E) failure;
  }
}
