package scifs.jvm.runtime.jdk;

import java.lang.invoke.MethodHandle;
import java.lang.invoke.MethodHandleInfo;
import java.lang.invoke.MethodHandles;
import java.lang.invoke.MethodHandles.Lookup;
import java.lang.invoke.MethodType;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import scifs.jvm.patch.Intercept;
import scifs.jvm.patch.OnReturn;
import scifs.jvm.rewrite.Patches.Substitute;
import scifs.jvm.runtime.object.Marks;
import scifs.jvm.runtime.type.DirectHandles;

/**
 * Redirects calls through reflection and method handles, as the rewriter does those in bytecode.
 * Groovy and Clojure reach {@code wait}, {@code System.arraycopy} and others only in these ways.
 */
public final class IndirectCalls {
  /** The check does nothing, but accepts the same arguments as the call. */
  private record Invoker(MethodHandle check, MethodHandle call) {}

  /** Holds state, which this class must not have while the JVM starts. */
  private static final class Invokers {
    static final Map<Method, Invoker> BY_METHOD = new ConcurrentHashMap<>();
    static final Invoker NONE = new Invoker(null, null);
  }

  private IndirectCalls() {}

  private static boolean mayHaveSubstitute(Class<?> owner, String name) {
    return Marks.isActive() && Loading.PATCHES.mayHaveSubstitute(owner, name);
  }

  @OnReturn({
    "java/lang/invoke/MethodHandles$Lookup.findStatic(",
    "java/lang/invoke/MethodHandles$Lookup.findVirtual("
  })
  public static MethodHandle afterFinding(
      MethodHandle found, Lookup lookup, Class<?> owner, String name)
      throws ReflectiveOperationException {
    // The JDK and the adapter itself mean the original.
    if (!mayHaveSubstitute(owner, name) || lookup == DirectHandles.trustedLookup()) {
      return found;
    }
    MethodHandleInfo info;
    try {
      info = lookup.revealDirect(found);
    } catch (IllegalArgumentException notDirect) {
      return found;
    }
    MethodHandle substitute =
        substituteFor(info.getDeclaringClass(), name, info.getMethodType(), info.getModifiers());
    return substitute == null ? found : substitute.asType(found.type());
  }

  @OnReturn("java/lang/invoke/MethodHandles$Lookup.unreflect(")
  public static MethodHandle afterUnreflecting(MethodHandle found, Lookup lookup, Method method)
      throws ReflectiveOperationException {
    return afterFinding(found, lookup, method.getDeclaringClass(), method.getName());
  }

  @OnReturn("java/lang/invoke/MethodHandles$Lookup.bind(")
  public static MethodHandle afterBinding(
      MethodHandle bound, Lookup lookup, Object receiver, String name, MethodType type)
      throws ReflectiveOperationException {
    if (mayHaveSubstitute(receiver.getClass(), name)) {
      for (Method method : receiver.getClass().getMethods()) {
        boolean isBound = method.getName().equals(name) && typeOf(method).equals(type);
        if (isBound && isRedirected(method, receiver)) {
          return invokerOf(method).call().bindTo(receiver).asType(type);
        }
      }
    }
    return bound;
  }

  /** Returns null if the method has none. */
  private static MethodHandle substituteFor(
      Class<?> declaring, String name, MethodType type, int modifiers)
      throws ReflectiveOperationException {
    // A substitute would bypass the access checks of reflection.
    if (!Modifier.isPublic(modifiers & declaring.getModifiers())
        || !declaring.getModule().isExported(declaring.getPackageName())) {
      return null;
    }
    Substitute substitute =
        Loading.PATCHES.findSubstitute(
            declaring.getName().replace('.', '/'),
            name,
            type.toMethodDescriptorString(),
            Modifier.isStatic(modifiers));
    if (substitute == null) {
      return null;
    }
    Class<?> owner = Class.forName(substitute.owner().replace('/', '.'));
    MethodType ownType = MethodType.fromMethodDescriptorString(substitute.descriptor(), null);
    return DirectHandles.trustedLookup().findStatic(owner, substitute.name(), ownType);
  }

  private static MethodType typeOf(Method method) {
    return MethodType.methodType(method.getReturnType(), method.getParameterTypes());
  }

  public static boolean isRedirected(Method method, Object receiver)
      throws ReflectiveOperationException {
    Class<?> declaring = method.getDeclaringClass();
    if (declaring.getClassLoader() != null || !mayHaveSubstitute(declaring, method.getName())) {
      return false;
    }
    // The JDK throws the exception for a wrong receiver.
    boolean isValid = Modifier.isStatic(method.getModifiers()) || declaring.isInstance(receiver);
    return isValid && invokerOf(method) != Invokers.NONE;
  }

  private static Invoker invokerOf(Method method) throws ReflectiveOperationException {
    Invoker invoker = Invokers.BY_METHOD.get(method);
    if (invoker == null) {
      MethodType type = typeOf(method);
      MethodHandle call =
          substituteFor(method.getDeclaringClass(), method.getName(), type, method.getModifiers());
      invoker = call == null ? Invokers.NONE : new Invoker(MethodHandles.empty(type), call);
      Invokers.BY_METHOD.put(method, invoker);
    }
    return invoker;
  }

  @Intercept(value = "java/lang/reflect/Method.invoke", when = "isRedirected")
  public static Object invoke(Method method, Object receiver, Object[] arguments)
      throws ReflectiveOperationException {
    Invoker invoker = invokerOf(method);
    List<Object> all = new ArrayList<>(arguments == null ? List.of() : Arrays.asList(arguments));
    try {
      invoker.check().invokeWithArguments(all);
    } catch (Throwable e) {
      throw new IllegalArgumentException("argument type mismatch", e);
    }
    if (!Modifier.isStatic(method.getModifiers())) {
      all.add(0, receiver);
    }
    try {
      return invoker.call().invokeWithArguments(all);
    } catch (Throwable e) {
      throw new InvocationTargetException(e);
    }
  }
}
