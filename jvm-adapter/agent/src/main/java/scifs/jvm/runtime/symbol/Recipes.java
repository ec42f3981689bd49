package scifs.jvm.runtime.symbol;

import static scifs.jvm.runtime.heap.Heap.U;

import java.lang.invoke.MethodHandle;
import java.lang.invoke.MethodHandleProxies;
import java.lang.invoke.MethodType;
import java.lang.invoke.VarHandle;
import java.lang.reflect.Array;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Function;
import scifs.jvm.patch.OnReturn;
import scifs.jvm.rewrite.Names;
import scifs.jvm.runtime.heap.Header;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.object.Addresses;
import scifs.jvm.runtime.object.Identities;
import scifs.jvm.runtime.object.Jdk;

/**
 * Lets other JVMs rebuild method handles and var handles, which consist of code that the JDK has
 * generated. Each handle remembers its <em>recipe</em>: the call that returned it. The arguments
 * are shared like any objects, and those that are handles have recipes of their own.
 */
public final class Recipes {
  /**
   * The method is a name and a descriptor. The arguments start with its receiver, if it has one.
   */
  public static final class Recipe {
    public final Class<?> owner;
    public final String method;
    public final Object[] arguments;

    /**
     * The handle is an argument in another recipe. Until then, a method that returns the result of
     * another replaces the recipe, whose arguments may be internal to the JDK. Afterwards, that
     * could make a handle depend on itself.
     */
    private boolean isFinal;

    public Recipe(Class<?> owner, String method, Object... arguments) {
      this.owner = owner;
      this.method = method;
      this.arguments = arguments;
    }
  }

  private static final long OF_METHOD_HANDLE = Jdk.offset(MethodHandle.class, Names.RECIPE);
  private static final long OF_VAR_HANDLE = Jdk.offset(VarHandle.class, Names.RECIPE);

  /** Stands for the recipe of a handle that has none, and must not get one. */
  private static final Recipe NONE = new Recipe(null, null);

  private static Function<MethodHandle, Recipe> forwarding;

  /** Holds state, which this class must not have while the JVM starts. */
  private static final class Resolved {
    static final Map<String, Method> METHODS = new ConcurrentHashMap<>();
  }

  private Recipes() {}

  /** Sets the function that makes a recipe for a handle which only this JVM can call. */
  public static void setForwarding(Function<MethodHandle, Recipe> function) {
    forwarding = function;
  }

  private static boolean isHandle(Object object) {
    return object instanceof MethodHandle || object instanceof VarHandle;
  }

  private static Recipe get(Object handle) {
    return (Recipe) U.getReferenceVolatile(handle, offsetIn(handle));
  }

  private static void set(Object handle, Recipe recipe) {
    U.putReferenceVolatile(handle, offsetIn(handle), recipe);
  }

  private static long offsetIn(Object handle) {
    return handle instanceof MethodHandle ? OF_METHOD_HANDLE : OF_VAR_HANDLE;
  }

  /** Replaces an array or a list with a copy. */
  public static void copyArgument(Object[] arguments, int index) {
    if (arguments[index] instanceof List<?> list) {
      arguments[index] = new ArrayList<>(list);
    } else if (arguments[index] instanceof Object[] array) {
      arguments[index] = Arrays.copyOf(array, lengthOf(array));
    } else if (arguments[index] instanceof int[] array) {
      arguments[index] = Arrays.copyOf(array, lengthOf(array));
    }
  }

  /** This class has no barriers, and the mirror of an array may have no elements. */
  private static int lengthOf(Object array) {
    return Addresses.isShared(array)
        ? Header.lengthAt(Addresses.find(array))
        : Array.getLength(array);
  }

  /** Follows each call of a method that creates a handle. */
  public static void record(Object handle, Class<?> owner, String method, Object[] arguments) {
    for (Object argument : arguments) {
      if (argument == handle) {
        return;
      }
    }
    for (Object argument : arguments) {
      if (isHandle(argument)) {
        makeFinal(argument);
      }
    }
    Recipe previous = get(handle);
    if (previous == null || previous != NONE && !previous.isFinal) {
      set(handle, new Recipe(owner, method, arguments));
    }
  }

  private static void makeFinal(Object handle) {
    Recipe recipe = get(handle);
    if (recipe == null) {
      set(handle, NONE);
    } else {
      recipe.isFinal = true;
    }
  }

  /** A handle for a foreign function has addresses in it that are valid only in this process. */
  @OnReturn({
    "jdk/internal/foreign/AbstractCLinker.downcallHandle before 18",
    "jdk/internal/foreign/abi/AbstractLinker.downcallHandle since 19"
  })
  public static MethodHandle forget(MethodHandle handle) {
    set(handle, NONE);
    return handle;
  }

  /** The class of such an instance has no field for the recipe. */
  @OnReturn("java/lang/invoke/MethodHandleProxies.asInterfaceInstance")
  public static Object recordWrapper(Object wrapper, Class<?> type, MethodHandle target) {
    MethodType signature = MethodType.methodType(Object.class, Class.class, MethodHandle.class);
    String method = "asInterfaceInstance" + signature.toMethodDescriptorString();
    Identities.list(wrapper, null).recipe =
        new Recipe(MethodHandleProxies.class, method, type, target);
    return wrapper;
  }

  /** Returns whether a handle has been returned by a method that records its call. */
  static boolean isRecorded(MethodHandle handle) {
    Recipe recipe = get(handle);
    return recipe != null && recipe != NONE;
  }

  /** Returns the owner, the method and the arguments of an object that has no symbol, or null. */
  public static Object[] describe(Object object) {
    Recipe recipe;
    if (isHandle(object)) {
      makeFinal(object);
      recipe = get(object);
      if (recipe == NONE) {
        recipe = object instanceof MethodHandle handle ? forwarding.apply(handle) : null;
      }
    } else {
      Identities.Entry entry = Identities.findIfListed(object);
      recipe = entry == null ? null : (Recipe) entry.recipe;
    }
    if (recipe == null) {
      return null;
    }
    return new Object[] {recipe.owner, recipe.method, recipe.arguments.clone()};
  }

  /** Repeats the call that {@link #describe} has described. The arrays may be shared. */
  public static Object follow(Object[] description) {
    List<Object> parts = Arrays.asList(description);
    Method method = resolve((Class<?>) parts.get(0), (String) parts.get(1));
    List<Object> arguments = new ArrayList<>(Arrays.asList((Object[]) parts.get(2)));
    Object receiver = Modifier.isStatic(method.getModifiers()) ? null : arguments.remove(0);
    try {
      return method.invoke(receiver, arguments.toArray());
    } catch (ReflectiveOperationException e) {
      Throwable cause = e instanceof InvocationTargetException ? e.getCause() : e;
      throw new LinkageError(
          "cannot repeat the call of " + method + " in " + Heap.jvmName(), cause);
    }
  }

  private static Method resolve(Class<?> owner, String nameAndDescriptor) {
    String key = owner.getName() + "." + nameAndDescriptor;
    if (!Resolved.METHODS.containsKey(key)) {
      for (Method method : owner.getDeclaredMethods()) {
        MethodType type = MethodType.methodType(method.getReturnType(), method.getParameterTypes());
        if (nameAndDescriptor.equals(method.getName() + type.toMethodDescriptorString())) {
          method.setAccessible(true);
          Resolved.METHODS.put(key, method);
        }
      }
    }
    return Resolved.METHODS.get(key);
  }
}
