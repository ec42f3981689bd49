package programs;

import static java.nio.charset.StandardCharsets.UTF_8;
import static programs.Suite.compute;
import static programs.Suite.failure;
import static programs.Suite.parallel;
import static programs.Suite.print;
import static programs.Suite.remotely;
import static programs.Suite.thrown;

import java.io.PrintStream;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Comparator;
import java.util.List;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.locks.LockSupport;
import java.util.regex.Pattern;

/** Static fields and class initialization. */
public final class StaticCases {
  public static void main(String[] args) throws Exception {
    Suite.run(StaticCases.class, args);
  }

  static boolean flag;
  static byte small;
  static char letter;
  static long wide;
  static double real;
  static Object reference;
  static int counter;

  static class Log {
    static String text = "";

    static synchronized int add(String entry) {
      text += entry + ";";
      return text.length();
    }

    static synchronized String take() {
      String taken = text;
      text = "";
      return taken;
    }
  }

  public static void allTypes() {
    remotely(() -> {
      flag = true;
      small = -5;
      letter = 'q';
      wide = 1L << 50;
      real = 0.25;
      reference = new int[] {1};
    });
    print(flag, small, letter, wide, real, reference);
    wide++;
    print(compute(() -> wide));
  }

  static synchronized void increment() {
    counter++;
  }

  public static void classMonitor() {
    parallel(
        4,
        id -> {
          for (int i = 0; i < 50; i++) {
            increment();
            synchronized (StaticCases.class) {
              counter++;
            }
          }
        });
    print(counter);
  }

  static class Slow {
    static int value;

    static {
      Log.add("slow");
      LockSupport.parkNanos(50_000_000);
      value = 42;
    }
  }

  public static void racingThreadsInitializeOnce() {
    int[] seen = new int[4];
    parallel(4, id -> seen[id] = Slow.value);
    print(seen, Log.take());
  }

  static class Finals {
    static final Object LOCK = new Object();
    static final int[] TABLE = {1, 2, 3};
    static final long STAMP = System.nanoTime();
    static final List<String> NAMES = new ArrayList<>();
    static final String COMPUTED = "x" + Log.add("finals");
  }

  public static void finalsInitializedRemotely() {
    Object lock = compute(() -> Finals.LOCK);
    parallel(3, id -> Finals.TABLE[id] *= 10);
    remotely(() -> Finals.NAMES.add("remote"));
    print(
        lock == Finals.LOCK,
        Finals.TABLE,
        compute(() -> Finals.STAMP) == Finals.STAMP,
        Finals.NAMES,
        Finals.COMPUTED,
        Log.take());
  }

  interface WithDefault {
    int ID = Log.add("WithDefault");

    default void method() {}
  }

  interface WithoutDefault {
    int[] TABLE = {Log.add("WithoutDefault")};
  }

  static class Parent {
    static int inherited = Log.add("Parent");
  }

  static class Child extends Parent implements WithDefault, WithoutDefault {
    static final int CONSTANT = 7;

    static {
      Log.add("Child");
    }
  }

  public static void initializationOrderAndLaziness() {
    remotely(() -> print(Child.CONSTANT, new Child[1].length, Child.class.getSimpleName()));
    print(Log.take());
    remotely(() -> Child.inherited++);
    print(Log.take(), Parent.inherited);
    remotely(Child::new);
    new Child();
    print(Log.take());
    remotely(() -> Child.TABLE[0]++);
    print(Log.take(), WithoutDefault.TABLE);
  }

  static class First {
    static int a = Second.b + 1;
  }

  static class Second {
    static int b = First.a + 10;
  }

  public static void cyclicInitialization() {
    print(compute(() -> First.a), Second.b, First.a);
  }

  static class Broken {
    static int value = Log.add("broken") / Integer.parseInt("0");
  }

  public static void failedInitializationIsPermanent() {
    Throwable first = compute(() -> failure(() -> Broken.value++));
    print(first.getClass(), first.getCause());
    print(thrown(() -> Broken.value++), compute(() -> thrown(Broken::new)), Log.take());
  }

  static class Singleton {
    int uses;

    static class Holder {
      static final Singleton INSTANCE = new Singleton();
    }
  }

  public static void holderIdiom() {
    Singleton[] seen = new Singleton[4];
    parallel(4, id -> seen[id] = Singleton.Holder.INSTANCE);
    remotely(() -> Singleton.Holder.INSTANCE.uses++);
    print(seen[0] == seen[1], seen[2] == seen[3], seen[1] == seen[2], seen[0].uses);
  }

  static class Registered {
    static {
      Log.add("registered");
    }
  }

  public static void forNameInitializesOnce() throws Exception {
    remotely(() -> Class.forName("programs.StaticCases$Registered"));
    print(Class.forName("programs.StaticCases$Registered") == Registered.class, Log.take());
  }

  static class Spawning {
    static final String RESULT = compute(Log::take) + "initialized";
  }

  public static void initializerWaitsForAThread() {
    print(Spawning.RESULT, compute(() -> Spawning.RESULT));
  }

  static class Tools {
    static final Pattern NUMBER = Pattern.compile("\\d+");
    static final PrintStream OUT = System.out;
    static final java.util.logging.Logger LOGGER = java.util.logging.Logger.getLogger("tools");
    static final Comparator<String> ORDER = String.CASE_INSENSITIVE_ORDER.reversed();
    static final java.nio.charset.Charset CHARSET = UTF_8;
  }

  public static void commonConstantsWorkEverywhere() {
    print(Tools.NUMBER);
    print(
        compute(() -> Tools.NUMBER.matcher("12").matches()),
        compute(() -> Tools.ORDER.compare("a", "B")),
        compute(() -> "x".getBytes(Tools.CHARSET)));
    remotely(() -> Tools.OUT.println("printed through a static field"));
  }

  public static void staticLoggerWorksEverywhere() {
    Tools.LOGGER.fine("not printed");
    print(compute(() -> Tools.LOGGER.getName()));
  }

  private static final class Accelerated {
    static final List<String> LOG = new ArrayList<>(List.of("initialized"));
    static int factor;

    static native void accelerate();
  }

  /** Its superclass creates it, so it is initialized before that is. */
  private static final class NativeBackend extends Backend {
    static int instances = 10;

    NativeBackend() {
      instances++;
    }

    native void compute();
  }

  private static class Backend {
    static final Backend INSTANCE = new NativeBackend();
  }

  public static void classWithNativeMethods() {
    remotely(() -> Accelerated.LOG.add("worker"));
    Accelerated.factor = 3;
    print(Accelerated.LOG, compute(() -> Accelerated.factor));
    print(compute(() -> Backend.INSTANCE) == Backend.INSTANCE, NativeBackend.instances);
  }

  /** Its constructor waits for other threads that use the new instance. */
  private static final class Catalog {
    static final Catalog INSTANCE = new Catalog();
    static final int VERSION = Integer.parseInt("4");

    final CountDownLatch started = new CountDownLatch(1);
    int rows = 21;
    int version;
    final Thread reader = Suite.spawn(this::readVersion);
    final int size = compute(this::load);

    int load() throws InterruptedException {
      started.await();
      return rows * 2;
    }

    /** Unlike the instance, the static fields are out of reach until the initializer has ended. */
    void readVersion() {
      started.countDown();
      version = VERSION;
    }
  }

  public static void initializerWaitsForUsersOfItsInstance() throws Exception {
    Catalog.INSTANCE.reader.join();
    print(Catalog.INSTANCE.size, Catalog.INSTANCE.version);
  }

  /** Its constructor waits for threads that create, read, write and copy its arrays. */
  private static final class Histogram {
    static final Histogram INSTANCE = new Histogram();

    final int[] counts = new int[4];
    final String[] labels = new String[2];
    int[] copy;

    Histogram() {
      Thread local = Suite.thread(this::fill);
      local.start();
      Suite.join(local);
      Suite.remotely(this::fill);
    }

    void fill() {
      for (int i = 0; i < counts.length; i++) {
        counts[i] += new int[i].length;
      }
      labels[labels[0] == null ? 0 : 1] = "filled";
      copy = counts.clone();
    }
  }

  public static void initializerWaitsForUsersOfItsArrays() {
    print(Histogram.INSTANCE.counts, Histogram.INSTANCE.labels, Histogram.INSTANCE.copy);
  }

  /** Its constructor waits for threads in a method that is long enough to be split. */
  private static final class Polynomial {
    static final Polynomial INSTANCE = new Polynomial();

    final long[] c = {1, 2, 3};
    long value;

    Polynomial() {
      Thread local = Suite.thread(this::evaluate);
      local.start();
      Suite.join(local);
      Suite.remotely(this::evaluate);
    }

    /** Each condition ends a run of instructions while operands are on the stack. */
    void evaluate() {
      value +=
          (c[0] > 0 ? c[1] : c[2])
              * (c[0] * c[1]
                  + c[1] * c[0]
                  + c[2] * c[2]
                  + c[0] * c[1]
                  + c[1] * c[0]
                  + c[2] * c[2]
                  + c[0] * c[1]);
      value +=
          (c[0] > 1 ? c[1] : c[2])
              * (c[1] * c[2]
                  + c[2] * c[1]
                  + c[0] * c[0]
                  + c[1] * c[2]
                  + c[2] * c[1]
                  + c[0] * c[0]
                  + c[1] * c[2]);
      value +=
          (c[0] > 0 ? c[1] : c[2])
              * (c[2] * c[0]
                  + c[0] * c[2]
                  + c[1] * c[1]
                  + c[2] * c[0]
                  + c[0] * c[2]
                  + c[1] * c[1]
                  + c[2] * c[0]);
      value +=
          (c[0] > 1 ? c[1] : c[2])
              * (c[0] * c[1]
                  + c[1] * c[0]
                  + c[2] * c[2]
                  + c[0] * c[1]
                  + c[1] * c[0]
                  + c[2] * c[2]
                  + c[0] * c[1]);
      value +=
          (c[0] > 0 ? c[1] : c[2])
              * (c[1] * c[2]
                  + c[2] * c[1]
                  + c[0] * c[0]
                  + c[1] * c[2]
                  + c[2] * c[1]
                  + c[0] * c[0]
                  + c[1] * c[2]);
      value +=
          (c[0] > 1 ? c[1] : c[2])
              * (c[2] * c[0]
                  + c[0] * c[2]
                  + c[1] * c[1]
                  + c[2] * c[0]
                  + c[0] * c[2]
                  + c[1] * c[1]
                  + c[2] * c[0]);
      value +=
          (c[0] > 0 ? c[1] : c[2])
              * (c[0] * c[1]
                  + c[1] * c[0]
                  + c[2] * c[2]
                  + c[0] * c[1]
                  + c[1] * c[0]
                  + c[2] * c[2]
                  + c[0] * c[1]);
    }
  }

  public static void initializerWaitsForUsersOfALongMethod() {
    print(Polynomial.INSTANCE.value);
  }

  /** Its initializer waits for threads that use instances of its subclasses. */
  private abstract static class Codec {
    static final Codec PLAIN = new PlainCodec();
    static final Codec OFFSET = new OffsetCodec();
    static final List<Codec> ALL = List.of(PLAIN, OFFSET, new PlainCodec());
    static final int CHECKSUM = compute(checksumOf(ALL));

    abstract int encode(int[] values);
  }

  private static final class PlainCodec extends Codec {
    @Override
    int encode(int[] values) {
      return Arrays.stream(values).map(value -> value * 2).sum() + values[0];
    }
  }

  private static final class OffsetCodec extends Codec {
    static int offset = Log.add("OffsetCodec");

    @Override
    int encode(int[] values) {
      return values[1] + offset;
    }
  }

  private static Suite.Source<Integer> checksumOf(List<Codec> codecs) {
    return () -> {
      int sum = 0;
      for (Codec codec : codecs) {
        sum += codec.encode(new int[] {3, 4});
      }
      return sum;
    };
  }

  public static void initializerWaitsForUsersOfItsSubclasses() {
    print(Codec.CHECKSUM, compute(() -> Codec.CHECKSUM), Log.take());
  }

  /** The program uses the subclass first, whose initializer must still follow this one. */
  private static class Shape {
    static final Shape UNIT = new Square();
    static final int AREA = compute(UNIT::area) + Log.add("Shape");

    int area() {
      return 0;
    }
  }

  private static final class Square extends Shape {
    static final int AREA_OF_TWO = 2 * AREA + Log.add("Square");

    final int[] sides = {5, 5};

    @Override
    int area() {
      return sides[0] * sides[1];
    }
  }

  public static void initializerWaitsForUsersOfAnUnfinishedSubclass() {
    print(Square.AREA_OF_TWO, compute(() -> Square.AREA_OF_TWO), Log.take());
  }

  /** Its default method makes it a part of the initialization of its implementations. */
  private interface Rule {
    Rule STRICT = new StrictRule();
    String VERDICT = compute(STRICT::verdict);

    default String verdict() {
      return "accepted";
    }
  }

  private static final class StrictRule implements Rule {}

  public static void initializerWaitsForUsersOfItsImplementation() {
    print(Rule.VERDICT);
  }
}
