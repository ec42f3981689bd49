package programs;

import static programs.Suite.compute;
import static programs.Suite.parallel;
import static programs.Suite.print;
import static programs.Suite.remotely;
import static programs.Suite.thrown;

import java.lang.invoke.MethodHandle;
import java.lang.invoke.MethodHandles;
import java.lang.invoke.MethodType;
import java.lang.invoke.VarHandle;
import java.lang.reflect.Array;
import java.lang.reflect.Field;
import java.lang.reflect.Method;
import java.lang.reflect.Parameter;
import java.lang.reflect.Proxy;
import java.lang.reflect.RecordComponent;
import java.nio.ByteOrder;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Locale;
import java.util.concurrent.atomic.AtomicIntegerFieldUpdater;
import java.util.concurrent.atomic.AtomicLongFieldUpdater;
import java.util.concurrent.atomic.AtomicReferenceFieldUpdater;
import java.util.function.IntSupplier;

/** Reflection, variable handles and method handles on shared objects. */
public final class ReflectionCases {
  public static void main(String[] args) throws Exception {
    Suite.run(ReflectionCases.class, args);
  }

  private static final MethodHandles.Lookup LOOKUP = MethodHandles.lookup();

  static class Target {
    static long total;
    private int number = 1;
    volatile long wide;
    volatile int state;
    volatile Object link;
    double real;
    final String label;

    Target(String label) {
      this.label = label;
    }

    int add(int[] amounts) {
      return number += amounts[0]++;
    }
  }

  static class Handles {
    static final VarHandle STATE;
    static final AtomicLongFieldUpdater<Target> WIDE =
        AtomicLongFieldUpdater.newUpdater(Target.class, "wide");

    static {
      try {
        STATE = MethodHandles.lookup().findVarHandle(Target.class, "state", int.class);
      } catch (ReflectiveOperationException e) {
        throw new AssertionError(e);
      }
    }
  }

  record Point(int x, int[] rest) {}

  private static Target remoteTarget() {
    return compute(() -> new Target("remote"));
  }

  private static Field field(String name) throws NoSuchFieldException {
    Field field = Target.class.getDeclaredField(name);
    field.setAccessible(true);
    return field;
  }

  public static void declaredMembers() {
    Class<?> type = remoteTarget().getClass();
    Arrays.stream(type.getDeclaredFields()).map(Field::toString).sorted().forEach(Suite::print);
    print(
        type.getDeclaredMethods(),
        type.getDeclaredConstructors(),
        type.getInterfaces(),
        type.getSuperclass(),
        type.getFields());
  }

  public static void fieldGetAndSet() throws Exception {
    Target target = remoteTarget();
    field("number").setInt(target, 5);
    remotely(() -> field("real").set(target, target.number));
    remotely(() -> field("link").set(target, new int[] {8}));
    print(
        target.real,
        field("link").get(target),
        field("number").getLong(target),
        field("label").get(target));
    print(thrown(() -> field("number").set(target, "x")), thrown(() -> field("number").get("x")));
  }

  public static void finalFieldSet() throws Exception {
    Target target = remoteTarget();
    field("label").set(target, "changed");
    print(compute(() -> field("label").get(target)));
  }

  public static void staticField() throws Exception {
    remotely(() -> field("total").setLong(null, 77));
    print(Target.total++, compute(() -> field("total").get(null)));
  }

  public static void reflectiveObjectsCrossThreads() throws Exception {
    Target target = new Target("local");
    Field number = field("number");
    Method add = Target.class.getDeclaredMethod("add", int[].class);
    remotely(() -> print(add.invoke(target, new int[] {4}), number.get(target)));
  }

  public static void invokeAndConstruct() throws Exception {
    Target target =
        compute(() -> Target.class.getDeclaredConstructor(String.class).newInstance("made"));
    int[] amounts = compute(() -> new int[] {10});
    print(
        Target.class.getDeclaredMethod("add", int[].class).invoke(target, amounts),
        compute(() -> amounts[0]),
        target.label);
  }

  public static void invokeLibraryMethods() throws Exception {
    int[] array = compute(() -> new int[] {2, 1});
    List<String> list = compute(ArrayList::new);
    Arrays.class.getMethod("sort", int[].class).invoke(null, array);
    list.getClass().getMethod("add", Object.class).invoke(list, "x");
    print(compute(() -> array[0]), compute(list::toString));
  }

  public static void reflectiveArrays() {
    Object ints = compute(() -> Array.newInstance(int.class, 3));
    Object matrix = Array.newInstance(String.class, 2, 2);
    Array.setInt(ints, 1, 5);
    remotely(() -> Array.set(Array.get(matrix, 1), 0, "v" + ((int[]) ints)[1]));
    print(
        ints,
        matrix,
        matrix.getClass(),
        Array.getLength(ints),
        Array.getDouble(ints, 1),
        thrown(() -> Array.get(ints, 3)));
  }

  public static void recordComponents() throws Exception {
    Point point = compute(() -> new Point(1, new int[] {2}));
    for (RecordComponent component : Point.class.getRecordComponents()) {
      print(component, component.getAccessor().invoke(point));
    }
  }

  public static void varHandleAccessModes() throws Exception {
    Target target = remoteTarget();
    VarHandle wide = LOOKUP.findVarHandle(Target.class, "wide", long.class);
    VarHandle link = LOOKUP.findVarHandle(Target.class, "link", Object.class);
    VarHandle real = LOOKUP.findVarHandle(Target.class, "real", double.class);
    wide.setRelease(target, 6L);
    print(
        wide.getAndBitwiseOr(target, 1L),
        wide.compareAndExchange(target, 0L, 1L),
        real.getAndAdd(target, 1.5));
    remotely(() -> target.link = target);
    print(link.compareAndSet(target, null, "no"), link.compareAndSet(target, target, "yes"));
    remotely(() -> print(target.wide, target.link, target.real, wide.getAcquire(target)));
  }

  public static void varHandleInStaticField() {
    Target target = new Target("local");
    parallel(
        4,
        id -> {
          for (int i = 0; i < 50; i++) {
            Handles.STATE.getAndAdd(target, 1);
            Handles.WIDE.addAndGet(target, 2);
          }
        });
    print(target.state, target.wide);
  }

  public static void varHandleOnStaticField() {
    Target.total = 0;
    parallel(4, id -> LOOKUP.findStaticVarHandle(Target.class, "total", long.class).getAndAdd(5L));
    print(Target.total);
  }

  public static void varHandleOnArrays() {
    int[] ints = new int[2];
    String[] owner = new String[1];
    byte[] bytes = new byte[16];
    parallel(
        4,
        id -> {
          MethodHandles.arrayElementVarHandle(int[].class).getAndAdd(ints, 1, id);
          if (MethodHandles.arrayElementVarHandle(String[].class)
              .compareAndSet(owner, 0, null, "won")) {
            ints[0]++;
          }
          MethodHandles.byteArrayViewVarHandle(int[].class, ByteOrder.BIG_ENDIAN)
              .set(bytes, id * 4, id + 256);
        });
    print(ints, owner, bytes);
  }

  public static void fieldUpdaters() {
    Target target = remoteTarget();
    var state = AtomicIntegerFieldUpdater.newUpdater(Target.class, "state");
    var link = AtomicReferenceFieldUpdater.newUpdater(Target.class, Object.class, "link");
    parallel(4, id -> state.incrementAndGet(target));
    print(
        compute(() -> link.compareAndSet(target, null, target)),
        target.link == target,
        target.state);
  }

  public static void methodHandles() throws Throwable {
    Target target = remoteTarget();
    int[] amounts = compute(() -> new int[] {3});
    MethodHandle add =
        LOOKUP.findVirtual(Target.class, "add", MethodType.methodType(int.class, int[].class));
    print((int) add.invokeExact(target, amounts), add.bindTo(target).invoke(amounts));
    LOOKUP.findSetter(Target.class, "real", double.class).invoke(target, 2.5);
    LOOKUP.findStaticSetter(Target.class, "total", long.class).invoke(9L);
    MethodHandles.arrayElementSetter(int[].class).invoke(amounts, 0, 50);
    remotely(() ->
        print(
            target.real,
            Target.total,
            amounts[0],
            LOOKUP.unreflectGetter(field("number")).invoke(target)));
  }

  public static void methodsOfArrayClasses() {
    for (Class<?> type : List.of(Target[].class, Target[][].class, int[].class, int.class)) {
      print(type.getMethods().length, type.getDeclaredMethods().length);
    }
  }

  public static void parametersOfDifferentJvmsAreEqual() throws Exception {
    Method add = Target.class.getDeclaredMethod("add", int[].class);
    Parameter local = add.getParameters()[0];
    Parameter remote =
        compute(() -> Target.class.getDeclaredMethod("add", int[].class).getParameters()[0]);
    print(local.equals(remote), remote.equals(local), local.hashCode() == remote.hashCode());
  }

  /** Calls a static method if the receiver is null. */
  private interface Caller {
    Object call(Method method, Object receiver, Object... arguments) throws Throwable;
  }

  /** Dynamic languages make all their calls in these ways. */
  public static void indirectCallsOfTheJvmsOwnMethods() throws Throwable {
    callOwnMethods(Method::invoke);
    callOwnMethods((method, receiver, arguments) -> {
      MethodHandle handle = compute(() -> LOOKUP.unreflect(method));
      return (receiver == null ? handle : handle.bindTo(receiver)).invokeWithArguments(arguments);
    });
    callOwnMethods((method, receiver, arguments) -> {
      MethodType type = MethodType.methodType(method.getReturnType(), method.getParameterTypes());
      MethodHandle handle =
          receiver == null
              ? LOOKUP.findStatic(method.getDeclaringClass(), method.getName(), type)
              : LOOKUP.bind(receiver, method.getName(), type);
      return handle.invokeWithArguments(arguments);
    });
    Method wait = Object.class.getMethod("wait", long.class);
    print(
        thrown(() -> wait.invoke(null, 1)),
        thrown(() -> wait.invoke("", "1")),
        thrown(() -> wait.invoke("")),
        thrown(() -> wait.invoke("", 1)));
  }

  private static void callOwnMethods(Caller caller) throws Throwable {
    Method copy =
        System.class.getMethod(
            "arraycopy", Object.class, int.class, Object.class, int.class, int.class);
    Method set = Array.class.getMethod("set", Object.class, int.class, Object.class);
    int[] copied = new int[2];
    int[] assigned = new int[1];
    remotely(() -> {
      caller.call(copy, null, new int[] {1, 2}, 0, copied, 0, 2);
      caller.call(set, null, assigned, 0, 3);
    });
    print(copied, assigned);

    List<String> lock = new ArrayList<>();
    synchronized (lock) {
      Suite.spawn(() -> {
        synchronized (lock) {
          lock.add("notified");
          caller.call(Object.class.getMethod("notifyAll"), lock);
        }
      });
      while (lock.isEmpty()) {
        caller.call(Object.class.getMethod("wait"), lock);
      }
    }
    Locale before = Locale.getDefault();
    caller.call(Locale.class.getMethod("setDefault", Locale.class), null, Locale.ITALY);
    print(lock, compute(Locale::getDefault));
    Locale.setDefault(before);
  }

  public static void dynamicProxy() {
    int[] calls = {0};
    IntSupplier proxy =
        (IntSupplier)
            Proxy.newProxyInstance(
                Target.class.getClassLoader(),
                new Class<?>[] {IntSupplier.class},
                (self, method, args) -> ++calls[0]);
    print(proxy.getAsInt(), compute(proxy::getAsInt), calls[0]);
  }
}
