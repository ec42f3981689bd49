package scifs.jvm.gateway;

import java.lang.invoke.MethodHandle;
import java.lang.invoke.MethodHandles;
import java.lang.invoke.MethodType;
import scifs.jvm.runtime.symbol.Recipes;

/**
 * Lets other JVMs call a method handle that they cannot rebuild, such as one for a foreign
 * function. This class is bound.
 */
final class ForwardedHandle {
  private static final String CONNECT =
      "connect(Lscifs/jvm/gateway/ForwardedHandle;Ljava/lang/invoke/MethodType;)"
          + "Ljava/lang/invoke/MethodHandle;";

  private final MethodHandle target;

  private ForwardedHandle(MethodHandle target) {
    this.target = target;
  }

  static void install() {
    Recipes.setForwarding(handle ->
        new Recipes.Recipe(
            ForwardedHandle.class, CONNECT, new ForwardedHandle(handle), handle.type()));
  }

  /** The recipe calls this in another JVM. */
  static MethodHandle connect(ForwardedHandle forwarded, MethodType type)
      throws ReflectiveOperationException {
    return MethodHandles.lookup()
        .bind(forwarded, "invoke", MethodType.methodType(Object.class, Object[].class))
        .asCollector(Object[].class, type.parameterCount())
        .asType(type);
  }

  Object invoke(Object[] arguments) throws Throwable {
    return target.asFixedArity().invokeWithArguments(arguments);
  }
}
