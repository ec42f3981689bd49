package scenarios;

import static programs.Suite.compute;
import static programs.Suite.failure;
import static programs.Suite.print;
import static programs.Suite.remotely;

import java.io.FileDescriptor;
import java.io.IOException;
import java.io.InputStream;
import java.io.UncheckedIOException;
import java.lang.reflect.Array;
import java.lang.reflect.Field;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.UUID;
import programs.Suite;
import programs.Suite.Action;
import programs.Suite.Source;

/** Calls {@code barriers.c}, which finds its objects through {@link Statics#root}. */
public final class NativeBarriers {
  private static final int PAGED_BYTES = 1 << 20;
  private static final int PAGED_INTS = PAGED_BYTES / Integer.BYTES;

  static final class Library {
    // Like JNA, this loads a new copy of the library each time that it runs.
    static {
      Path original = Path.of(System.getProperty("library"));
      Path copy = original.resolveSibling(UUID.randomUUID() + ".so");
      try {
        System.load(Files.copy(original, copy).toString());
        Files.delete(copy);
      } catch (IOException e) {
        throw new UncheckedIOException(e);
      }
    }

    static void load() {}

    static native void changeFields();

    static native void changeStatics(Field reflected);

    static native void changeArrays();

    static native void changeReferences();

    static native void copyCritically();

    static native void copyThroughSystem();

    static native void readRegion(int start, int count);

    static native void releaseAfterThrowing();

    static native void shareWhileHeld();

    static native void keep();

    static native void changeKeptInNewThread();

    static native void incrementLocked();

    static native void lock();

    static native void unlock();

    static native void keepWeakly();

    static native boolean isCleared();

    static native void readVolatileCritically();

    static native int readDescriptor();

    static native Class<?> define(ClassLoader loader, byte[] bytes);
  }

  /** Only native code loads this class. */
  public static final class Defined implements Runnable {
    public Defined() {}

    @Override
    public void run() {
      Plain root = (Plain) Statics.root;
      root.moved = root.next;
    }
  }

  // The primitive fields of the next three classes are named after their descriptors.

  static final class Plain {
    boolean Z;
    byte B = 1;
    char C = 0xff00;
    short S = 3;
    int I = 4;
    long J = 5L << 40;
    float F = 6.5f;
    double D = 7.5;
    Object next;
    Object moved;
    Object cleared = new StringBuilder("not cleared");

    Plain(Object next) {
      this.next = next;
    }

    @Override
    public String toString() {
      return Arrays.asList(Z, B, (int) C, S, I, J, F, D, moved, cleared).toString();
    }
  }

  static final class Volatile {
    volatile boolean Z = true;
    volatile byte B = -1;
    volatile char C = 0xff00;
    volatile short S = -3;
    volatile int I = -4;
    volatile long J = -5L << 40;
    volatile float F = -6.5f;
    volatile double D = -7.5;
    volatile Object next = new StringBuilder("volatile");
    volatile Object moved;
    volatile Object cleared = new StringBuilder("not cleared");

    @Override
    public String toString() {
      return Arrays.asList(Z, B, (int) C, S, I, J, F, D, moved, cleared).toString();
    }
  }

  static final class Statics {
    static boolean Z;
    static volatile byte B;
    static char C;
    static volatile short S;
    static int I;
    static volatile long J;
    static float F;
    static volatile double D;
    static Object root;
    static volatile Object moved;
    static Object greeting;
    static Object reply;

    static Object root() {
      return root;
    }

    static void share(Object holder) {
      root = holder;
      print(compute(() -> (int[]) ((Plain) holder).next), Thread.holdsLock(holder));
    }
  }

  /** Runs the one misuse that the property {@code misuse} names, or else the cases. */
  public static void main(String[] args) throws Exception {
    remotely(() -> Statics.greeting = new Plain(new StringBuilder("loaded")));
    Library.load();
    switch (System.getProperty("misuse", "")) {
      case "critical" -> {
        remotely(() -> Statics.root = new Volatile());
        Library.readVolatileCritically();
      }
      case "bound" -> {
        remotely(() -> Statics.root = new FileDescriptor());
        Library.readDescriptor();
      }
      case "monitor" -> {
        Statics.root = new Plain(null);
        remotely(Library::lock);
      }
      default -> Suite.run(NativeBarriers.class, args);
    }
  }

  private static void run(boolean isRemote, Action action) throws Throwable {
    if (isRemote) {
      remotely(action);
    } else {
      action.run();
    }
  }

  /** Creates a root and makes a call in each pair of JVMs, and prints the state as both see it. */
  private static void check(Source<Object> root, Action call, Source<Object> state)
      throws Throwable {
    for (int pair = 0; pair < 4; pair++) {
      run(pair / 2 == 1, () -> Statics.root = root.get());
      run(pair % 2 == 1, call);
      print(state.get(), compute(state));
    }
  }

  public static void classOfNativeCodeHasBarriers() throws Throwable {
    byte[] bytes;
    try (InputStream in = Library.class.getResourceAsStream("NativeBarriers$Defined.class")) {
      bytes = in.readAllBytes();
    }
    ClassLoader loader = Library.class.getClassLoader();
    Runnable task = (Runnable) Library.define(loader, bytes).getConstructor().newInstance();
    check(() -> new Plain(new StringBuilder("next")), task::run, () -> Statics.root.toString());
    print(failure(() -> Library.define(loader, bytes)).getClass());
  }

  private static Object next(int steps) {
    Object object = Statics.root;
    for (int i = 0; i < steps; i++) {
      object = ((Plain) object).next;
    }
    return object;
  }

  private static Object newArrays(boolean isPaged) {
    int bytes = isPaged ? PAGED_BYTES : 64;
    Object[] arrays = {
      new boolean[bytes],
      new byte[bytes],
      new char[bytes / 2],
      new short[bytes / 2],
      new int[bytes / 4],
      new long[bytes / 8],
      new float[bytes / 4],
      new double[bytes / 8]
    };
    ((int[]) arrays[4])[0] = 8;
    ((long[]) arrays[5])[2] = 9;
    ((double[]) arrays[7])[bytes / 8 - 1] = 10;
    return new Plain(arrays);
  }

  private static Object endsOfArrays() {
    List<Object> ends = new ArrayList<>();
    for (Object array : (Object[]) next(1)) {
      for (int index : new int[] {0, 1, 2, Array.getLength(array) - 1}) {
        Object element = Array.get(array, index);
        ends.add(element instanceof Character letter ? (Object) (int) letter : element);
      }
    }
    return ends.toString();
  }

  public static void onLoad() {
    print(Statics.reply, compute(() -> Statics.reply));
  }

  public static void plainFields() throws Throwable {
    check(
        () -> new Plain(new Plain(new Plain(new StringBuilder("plain")))),
        Library::changeFields,
        () -> next(2).toString());
  }

  public static void volatileFields() throws Throwable {
    check(
        () -> new Plain(new Plain(new Volatile())),
        Library::changeFields,
        () -> next(2).toString());
  }

  public static void staticFields() throws Throwable {
    check(
        () -> new Plain(new StringBuilder("static ").append(Statics.I += 3).append(Statics.J += 4)),
        () -> Library.changeStatics(Statics.class.getDeclaredField("moved")),
        () ->
            List.of(Statics.Z, Statics.B, (int) Statics.C, Statics.S, Statics.I, Statics.J)
                + " "
                + List.of(Statics.F, Statics.D, Statics.moved));
  }

  public static void smallArrays() throws Throwable {
    check(() -> newArrays(false), Library::changeArrays, NativeBarriers::endsOfArrays);
  }

  public static void pagedArrays() throws Throwable {
    check(() -> newArrays(true), Library::changeArrays, NativeBarriers::endsOfArrays);
  }

  /**
   * Such an array is replicated in one JVM and paged in the other. The hash takes its mark word.
   */
  public static void largeArraysOfTheJdk() throws Throwable {
    check(
        () -> {
          Plain root = (Plain) newArrays(false);
          Object[] arrays = (Object[]) root.next;
          arrays[1] = Arrays.copyOf((byte[]) arrays[1], PAGED_BYTES);
          arrays[4] = Arrays.copyOf((int[]) arrays[4], PAGED_INTS);
          System.identityHashCode(arrays[4]);
          return root;
        },
        Library::changeArrays,
        NativeBarriers::endsOfArrays);
  }

  public static void arraysOfReferences() throws Throwable {
    check(
        () -> {
          StringBuilder[] elements = new StringBuilder[4];
          Arrays.setAll(elements, index -> new StringBuilder("element " + index));
          return new Plain(elements);
        },
        () -> print(Suite.thrown(Library::changeReferences)),
        () -> Arrays.toString((Object[]) next(1)));
  }

  public static void nestedCriticalRegions() throws Throwable {
    for (int length : new int[] {1, PAGED_INTS}) {
      check(
          () -> {
            int[] source = new int[length];
            source[0] = 6;
            return new Plain(new int[][] {source, new int[1]});
          },
          Library::copyCritically,
          () -> next(0) + " " + ((int[][]) next(1))[0][0] + " " + ((int[][]) next(1))[1][0]);
    }
  }

  public static void arraycopyThroughJni() throws Throwable {
    for (int length : new int[] {1, PAGED_INTS}) {
      check(
          () -> {
            int[] source = new int[length];
            source[0] = 6;
            return new Plain(new int[][] {source, new int[2]});
          },
          Library::copyThroughSystem,
          () -> Arrays.toString(((int[][]) next(1))[1]));
    }
  }

  public static void regionsOutOfBounds() {
    Statics.root = new Plain(new int[PAGED_INTS]);
    print(failure(() -> Library.readRegion(PAGED_INTS - 1, 2)));
    print(failure(() -> Library.readRegion(-1, 1)));
    print(failure(() -> Library.readRegion(0, -1)));
    print(failure(() -> Library.readRegion(PAGED_INTS, 0)));
  }

  public static void pendingExceptions() throws Throwable {
    check(
        () -> new Plain(new int[1]),
        () -> print(failure(Library::releaseAfterThrowing)),
        () -> ((int[]) next(1))[0]);
  }

  public static void objectsThatAreSharedWhileHeld() throws Throwable {
    check(
        () -> null,
        Library::shareWhileHeld,
        () -> {
          synchronized (next(0)) {
            return next(0) + Arrays.toString((int[]) next(1));
          }
        });
  }

  public static void globalReferencesInAttachedThreads() throws Throwable {
    check(
        () -> new Plain(null),
        () -> {
          Library.keep();
          remotely(() -> ((Plain) next(0)).next = new Plain(new StringBuilder("later")));
          Library.changeKeptInNewThread();
        },
        () -> {
          synchronized (next(0)) {
            return next(1).toString();
          }
        });
  }

  public static void monitors() throws Throwable {
    Plain counter = new Plain(null);
    Statics.root = counter;
    Action count =
        () -> {
          for (int i = 0; i < 200; i++) {
            Library.incrementLocked();
            synchronized (counter) {
              int before = counter.I;
              Thread.yield();
              counter.I = before + 1;
            }
          }
        };
    Thread other = Suite.spawn(count);
    count.run();
    other.join();
    print(counter.I);
    Library.lock();
    synchronized (counter) {
      counter.notifyAll();
    }
    print(Thread.holdsLock(counter));
    Library.unlock();
    print(Thread.holdsLock(counter), Suite.thrown(Library::unlock));
  }

  /** Only the other JVM refers to the object strongly while the shared heap is collected. */
  public static void weakReferences() {
    remotely(() -> Statics.root = new Plain(new Plain(null)));
    Library.keepWeakly();
    remotely(() -> {
      Object object = next(1);
      Statics.root = null;
      remotely(System::gc);
      remotely(System::gc);
      print(compute(Library::isCleared), object);
    });
  }
}
