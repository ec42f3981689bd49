package scifs.jvm.gateway;

/** Runs a method in another JVM. Rewritten code calls it in place of the method's body. */
public interface Route {
  /**
   * Returns the boxed result, or throws what the method has thrown, even if that is checked.
   *
   * @param method the name and the descriptor, after {@code Names.STATIC_METHOD} if it is static
   * @param arguments the receiver, if there is one, and the boxed arguments
   */
  Object call(Class<?> declaring, String method, Object[] arguments);
}
