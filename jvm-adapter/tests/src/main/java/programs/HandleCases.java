package programs;

import static java.lang.invoke.MethodType.methodType;
import static programs.Suite.compute;
import static programs.Suite.print;
import static programs.Suite.remotely;
import static programs.Suite.thrown;

import java.lang.invoke.ConstantCallSite;
import java.lang.invoke.MethodHandle;
import java.lang.invoke.MethodHandleProxies;
import java.lang.invoke.MethodHandles;
import java.lang.invoke.MethodHandles.Lookup;
import java.lang.invoke.MutableCallSite;
import java.lang.invoke.SwitchPoint;
import java.lang.invoke.VarHandle;
import java.lang.reflect.Array;
import java.lang.reflect.Method;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.function.IntBinaryOperator;

/** Method handles that one thread has adapted, and another calls. */
public final class HandleCases {
  private static final Lookup LOOKUP = MethodHandles.lookup();

  public static void main(String[] args) throws Exception {
    Suite.run(HandleCases.class, args);
  }

  private static final class Counter {
    private int value;

    private int add(int amount) {
      return value += amount;
    }
  }

  private static int subtract(int left, int right) {
    return left - right;
  }

  private static boolean isNegative(int value) {
    return value < 0;
  }

  private static MethodHandle subtraction() throws Exception {
    return LOOKUP.findStatic(
        HandleCases.class, "subtract", methodType(int.class, int.class, int.class));
  }

  private static MethodHandle constant(String value) {
    return MethodHandles.constant(String.class, value);
  }

  public static void boundObjectsKeepTheirIdentity() throws Throwable {
    Counter counter = new Counter();
    MethodHandle add = LOOKUP.bind(counter, "add", methodType(int.class, int.class));
    List<String> list = new ArrayList<>();
    MethodHandle append =
        LOOKUP.findVirtual(List.class, "add", methodType(boolean.class, Object.class)).bindTo(list);
    remotely(() -> print((int) add.invokeExact(5), append.invoke("element")));
    print(counter.value, list);
  }

  public static void handlesKeepTheirIdentity() throws Throwable {
    MethodHandle handle = MethodHandles.insertArguments(subtraction(), 0, 1);
    Map<MethodHandle, String> names = new HashMap<>(Map.of(handle, "found"));
    print(compute(() -> handle) == handle, compute(() -> names.get(handle)));
  }

  public static void argumentsAreAdapted() throws Throwable {
    MethodHandle subtract = subtraction();
    MethodHandle length = LOOKUP.findVirtual(String.class, "length", methodType(int.class));
    MethodHandle filtered = MethodHandles.filterArguments(subtract, 0, length, length);
    MethodHandle swapped = MethodHandles.permuteArguments(subtract, subtract.type(), 1, 0);
    MethodHandle spread = subtract.asSpreader(int[].class, 2);
    MethodHandle dropped = MethodHandles.dropArguments(subtract, 0, List.of(String.class));
    MethodHandle boxed = subtract.asType(methodType(Object.class, Integer.class, Object.class));
    remotely(() -> {
      print((int) filtered.invokeExact("abc", "d"), (int) swapped.invokeExact(1, 9));
      print((int) spread.invokeExact(new int[] {7, 3}), (int) dropped.invokeExact("", 5, 4));
      print((Object) boxed.invokeExact((Integer) 3, (Object) 8));
    });
  }

  public static void laterChangesToAnArrayOfArgumentsHaveNoEffect() throws Throwable {
    Object[] values = {10, 3};
    MethodHandle handle = MethodHandles.insertArguments(subtraction(), 0, values);
    values[0] = 0;
    print(compute(() -> (int) handle.invokeExact()));
  }

  public static void controlFlow() throws Throwable {
    MethodHandle test =
        LOOKUP.findStatic(HandleCases.class, "isNegative", methodType(boolean.class, int.class));
    MethodHandle sign =
        MethodHandles.guardWithTest(
            test,
            MethodHandles.dropArguments(constant("negative"), 0, int.class),
            MethodHandles.dropArguments(constant("positive"), 0, int.class));
    MethodHandle parse =
        MethodHandles.catchException(
            LOOKUP.findStatic(Integer.class, "parseInt", methodType(int.class, String.class)),
            NumberFormatException.class,
            MethodHandles.dropArguments(MethodHandles.constant(int.class, -1), 0, Exception.class));
    MethodHandle loop =
        MethodHandles.countedLoop(MethodHandles.constant(int.class, 5), null, subtraction());
    remotely(() -> print(sign.invoke(-1), sign.invoke(1), parse.invoke("x"), loop.invoke()));
  }

  public static void arityIsKept() throws Throwable {
    MethodHandle variable =
        LOOKUP.findStatic(
            String.class, "format", methodType(String.class, String.class, Object[].class));
    MethodHandle fixed = variable.asFixedArity();
    remotely(() -> print(variable.invoke("%s %s", 1, 2), thrown(() -> fixed.invoke("", 1, 2))));
  }

  public static void arrayHandles() throws Throwable {
    MethodHandle create = MethodHandles.arrayConstructor(long[].class);
    MethodHandle set = MethodHandles.arrayElementSetter(long[].class);
    long[] array = (long[]) compute(() -> create.invoke(2));
    remotely(() -> set.invoke(array, 1, 7L));
    print(array);
  }

  public static void varHandles() throws Throwable {
    Counter counter = new Counter();
    VarHandle value = LOOKUP.findVarHandle(Counter.class, "value", int.class);
    VarHandle exact = value.withInvokeExactBehavior();
    MethodHandle add = value.toMethodHandle(VarHandle.AccessMode.GET_AND_ADD).bindTo(counter);
    remotely(() -> print(add.invoke(4), thrown(() -> exact.set(counter, (short) 1))));
    print(counter.value);
  }

  public static void lookupsKeepTheirModes() {
    Lookup weak = LOOKUP.dropLookupMode(Lookup.PRIVATE);
    remotely(() -> print(weak, thrown(() -> weak.findGetter(Counter.class, "value", int.class))));
  }

  public static void interfaceInstances() throws Throwable {
    IntBinaryOperator operator =
        MethodHandleProxies.asInterfaceInstance(IntBinaryOperator.class, subtraction());
    print(compute(() -> operator.applyAsInt(9, 2)), compute(() -> operator) == operator);
  }

  /** Calls a method of {@code java.lang.foreign}, against which this class is not compiled. */
  private static Object foreign(String type, String name, Object receiver, Object... arguments)
      throws Exception {
    for (Method method : Class.forName("java.lang.foreign." + type).getMethods()) {
      if (method.getName().equals(name) && method.getParameterCount() == arguments.length) {
        return method.invoke(receiver, arguments);
      }
    }
    throw new NoSuchMethodException(name);
  }

  private static Object noneOf(String type) throws Exception {
    return Array.newInstance(Class.forName("java.lang.foreign." + type), 0);
  }

  public static void foreignFunctionsRunWhereTheyWereLinked() throws Throwable {
    if (Runtime.version().feature() < 22) {
      return;
    }
    Object linker = foreign("Linker", "nativeLinker", null);
    Object libraries = foreign("Linker", "defaultLookup", linker);
    Object symbol = ((Optional<?>) foreign("SymbolLookup", "find", libraries, "getpid")).get();
    Object result = Class.forName("java.lang.foreign.ValueLayout").getField("JAVA_INT").get(null);
    Object type = foreign("FunctionDescriptor", "of", null, result, noneOf("MemoryLayout"));
    MethodHandle getpid =
        (MethodHandle)
            foreign("Linker", "downcallHandle", linker, symbol, type, noneOf("Linker$Option"));
    MethodHandle adapted = getpid.asType(methodType(long.class));
    print(compute(() -> (long) adapted.invokeExact()) == Suite.pid());
  }

  private static final class CountingSite extends MutableCallSite {
    int links;

    CountingSite() throws Exception {
      super(methodType(String.class));
      setTarget(LOOKUP.bind(this, "link", type()));
    }

    private String link() {
      links++;
      setTarget(constant("linked"));
      return "linking";
    }
  }

  public static void callSitesHaveOneTarget() throws Throwable {
    CountingSite site = new CountingSite();
    MethodHandle invoker = site.dynamicInvoker();
    print(compute(() -> invoker.invoke()), invoker.invoke(), site.links);
    site.setTarget(constant("changed"));
    ConstantCallSite fixed = new ConstantCallSite(constant("fixed"));
    remotely(() -> print(invoker.invoke(), site.type(), fixed.dynamicInvoker().invoke()));
  }

  public static void switchPointsAreInvalidatedEverywhere() throws Throwable {
    SwitchPoint point = new SwitchPoint();
    MethodHandle guarded = point.guardWithTest(constant("valid"), constant("invalid"));
    print(compute(() -> guarded.invoke()));
    remotely(() -> SwitchPoint.invalidateAll(new SwitchPoint[] {point}));
    print(guarded.invoke(), compute(() -> guarded.invoke()), point.hasBeenInvalidated());
  }
}
