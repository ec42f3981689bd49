package programs;

import static programs.Suite.compute;
import static programs.Suite.parallel;
import static programs.Suite.print;
import static programs.Suite.remotely;
import static programs.Suite.spawn;
import static programs.Suite.start;
import static programs.Suite.thread;
import static programs.Suite.thrown;
import static programs.Suite.until;

import java.util.Arrays;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.locks.LockSupport;

/** The life cycle and the attributes of threads. */
public final class ThreadCases {
  public static void main(String[] args) throws Exception {
    Suite.run(ThreadCases.class, args);
  }

  static class Summer extends Thread {
    final int[] input;
    long sum;
    boolean isCurrent;

    Summer(int[] input) {
      super("summer");
      this.input = input;
    }

    @Override
    public void run() {
      isCurrent = currentThread() == this;
      for (int value : input) {
        sum += value;
      }
    }
  }

  private static final ThreadLocal<int[]> LOCAL = ThreadLocal.withInitial(() -> new int[1]);
  private static final InheritableThreadLocal<String> INHERITED =
      new InheritableThreadLocal<>() {
        @Override
        protected String childValue(String parent) {
          return parent + "+";
        }
      };

  public static void subclassWithFields() throws Exception {
    Summer summer = start(new Summer(new int[] {1, 2, 3}));
    summer.join();
    print(summer.sum, summer.isCurrent, summer.getName());
  }

  public static void overriddenStartAndInterrupt() throws Exception {
    String[] log = {""};
    Thread thread =
        new Thread() {
          @Override
          public void start() {
            log[0] += "start;";
            super.start();
          }

          @Override
          public void interrupt() {
            log[0] += "interrupt;";
            super.interrupt();
          }

          @Override
          public void run() {
            String result = thrown(() -> sleep(60_000));
            log[0] += result;
          }
        };
    start(thread).interrupt();
    thread.join();
    print(log[0]);
  }

  public static void states() throws Exception {
    Semaphore gate = new Semaphore(0);
    Thread thread = thread(gate::acquire);
    print(thread.getState(), thread.isAlive());
    start(thread);
    until(() -> thread.getState() == Thread.State.WAITING);
    thread.join(10);
    print(thread.isAlive(), compute(thread::isAlive), thrown(thread::start));
    gate.release();
    thread.join();
    print(thread.getState(), compute(thread::getState), thread.isAlive(), thrown(thread::start));
  }

  public static void attributes() throws Exception {
    Thread thread =
        thread(() -> {
          Thread self = Thread.currentThread();
          print(
              self.getName(),
              self.isDaemon(),
              self.getPriority(),
              compute(() -> Thread.currentThread().isDaemon()));
          self.setName("renamed");
        });
    thread.setName("worker");
    thread.setDaemon(true);
    thread.setPriority(3);
    start(thread).join();
    print(thread.getName());
  }

  @SuppressWarnings("deprecation")
  public static void idsAndDefaultNamesAreUnique() {
    Thread[] threads = new Thread[8];
    long[] ids = new long[8];
    parallel(
        4,
        id -> {
          threads[id] = Thread.currentThread();
          threads[id + 4] = new Thread();
          ids[id] = threads[id].getId();
          ids[id + 4] = threads[id + 4].getId();
        });
    print(
        Arrays.stream(ids).distinct().count(),
        Arrays.stream(threads).map(Thread::getName).distinct().count(),
        threads[1].getId() == ids[1],
        threads[2].getId() == ids[2]);
  }

  public static void currentThreadIdentity() throws Exception {
    Thread main = Thread.currentThread();
    Thread[] seen = new Thread[1];
    Thread thread = spawn(() -> seen[0] = Thread.currentThread());
    thread.join();
    print(
        seen[0] == thread,
        compute(() -> main) == main,
        compute(main::getName),
        compute(main::isAlive));
  }

  public static void createdStartedAndJoinedByDifferentThreads() {
    Summer summer = compute(() -> new Summer(new int[] {4, 5}));
    remotely(summer::start);
    parallel(3, id -> summer.join());
    print(summer.sum);
  }

  public static void runWithoutStart() {
    Thread thread = new Thread(() -> print("called directly"));
    remotely(thread::run);
    print(thread.getState());
  }

  static int countLeaves(int depth) {
    int[] leaves = {1, 0};
    if (depth > 0) {
      parallel(2, id -> leaves[id] = countLeaves(depth - 1));
    }
    return leaves[0] + leaves[1];
  }

  public static void nestedThreads() {
    print(countLeaves(4));
  }

  public static void interruptSleepAndJoin() throws Exception {
    Thread main = Thread.currentThread();
    for (Suite.Action blocking : new Suite.Action[] {() -> Thread.sleep(60_000), main::join}) {
      Thread thread = spawn(() -> print(thrown(blocking), Thread.currentThread().isInterrupted()));
      Thread.sleep(20);
      thread.interrupt();
      thread.join();
    }
  }

  /** Each thread gives up its page for parking while others are still signalling it. */
  public static void interruptExitingThreads() {
    parallel(
        4,
        id -> {
          for (int round = 0; round < 100; round++) {
            Thread thread = new Thread(LockSupport::park);
            thread.start();
            while (thread.isAlive()) {
              thread.interrupt();
            }
          }
        });
    print("survived");
  }

  public static void interruptFlag() throws Exception {
    Thread thread =
        spawn(() -> {
          while (!Thread.currentThread().isInterrupted()) {
            Thread.yield();
          }
          print(Thread.interrupted(), Thread.interrupted());
        });
    remotely(thread::interrupt);
    thread.join();
  }

  public static void interruptIsVisibleToTheCaller() throws Exception {
    Semaphore gate = new Semaphore(0);
    AtomicBoolean done = new AtomicBoolean();
    Thread thread =
        spawn(() -> {
          gate.release();
          while (!done.get()) {
            Thread.yield();
          }
        });
    gate.acquire();
    thread.interrupt();
    print(thread.isInterrupted());
    done.set(true);
    thread.join();
  }

  public static void interruptMainThread() throws Exception {
    Thread main = Thread.currentThread();
    Thread thread =
        spawn(() -> {
          Thread.sleep(30);
          main.interrupt();
        });
    print(thrown(() -> Thread.sleep(60_000)));
    thread.join();
  }

  public static void threadLocals() {
    LOCAL.get()[0] = 100;
    int[] seen = new int[4];
    parallel(
        4,
        id -> {
          LOCAL.get()[0] += id;
          Thread.sleep(5);
          seen[id] = LOCAL.get()[0];
          LOCAL.remove();
        });
    print(seen, LOCAL.get());
  }

  public static void threadLocalSetBeforePublication() {
    ThreadLocal<String> local = new ThreadLocal<>();
    local.set("main");
    print(compute(local::get), local.get());
  }

  public static void inheritableThreadLocals() {
    INHERITED.set("main");
    print(compute(INHERITED::get), compute(() -> compute(INHERITED::get)), INHERITED.get());
    INHERITED.remove();
  }

  public static void uncaughtExceptionHandler() throws Exception {
    RuntimeException exception = new IllegalStateException("uncaught");
    Thread thread =
        new Thread(() -> {
          throw exception;
        });
    thread.setUncaughtExceptionHandler(
        (t, e) -> print(t == thread, e == exception, Thread.currentThread() == thread));
    start(thread).join();
  }

  public static void defaultUncaughtExceptionHandler() throws Exception {
    Thread.setDefaultUncaughtExceptionHandler((t, e) -> print(t.getName(), e));
    start(new Thread(() -> Integer.parseInt("x"), "failing")).join();
    Thread.setDefaultUncaughtExceptionHandler(null);
  }

  public static void threadGroup() throws Exception {
    ThreadGroup group = new ThreadGroup("workers");
    start(new Thread(group, () -> print(Thread.currentThread().getThreadGroup().getName()))).join();
  }

  public static void contextClassLoader() {
    print(
        compute(() ->
            Thread.currentThread().getContextClassLoader() == ThreadCases.class.getClassLoader()));
  }

  public static void systemProperties() {
    System.setProperty("suite.a", "from main");
    remotely(() -> System.setProperty("suite.b", System.getProperty("suite.a") + " and back"));
    print(System.getProperty("suite.b"));
  }

  public static void parkAndUnpark() throws Exception {
    AtomicBoolean released = new AtomicBoolean();
    Thread thread =
        spawn(() -> {
          while (!released.get()) {
            LockSupport.park();
          }
        });
    Thread.sleep(20);
    released.set(true);
    LockSupport.unpark(thread);
    thread.join();
    print(thread.isAlive());
  }
}
