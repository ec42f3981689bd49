package scifs.jvm.runtime;

import java.lang.reflect.Proxy;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;

/**
 * Identifies classes across JVMs. The key of a class from the JDK or the class path is its name.
 * The others start with a character that gives their kind.
 */
final class ClassKeys {
  private static final char ARRAY = '[';
  private static final char LAMBDA = '(';
  private static final char PROXY = '{';

  /** The class has a loader of the application's, so no other JVM can find it. */
  private static final char PRIVATE = '#';

  private static final Map<String, Class<?>> KNOWN = new ConcurrentHashMap<>();

  static {
    Class<?>[] primitives = {
      void.class,
      boolean.class,
      byte.class,
      char.class,
      short.class,
      int.class,
      long.class,
      float.class,
      double.class
    };
    for (Class<?> type : primitives) {
      KNOWN.put(type.getName(), type);
    }
  }

  private ClassKeys() {}

  static String of(Class<?> type) {
    Shape shape = Shape.of(type);
    if (shape.key == null) {
      String key = compute(type, shape);
      KNOWN.putIfAbsent(key, type);
      shape.key = key;
    }
    return shape.key;
  }

  private static String compute(Class<?> type, Shape shape) {
    ClassLoader loader = type.getClassLoader();
    boolean isJdk = loader == null || loader == ClassLoader.getPlatformClassLoader();
    if (type.isArray()) {
      return ARRAY + of(type.getComponentType());
    } else if (shape.lambdaFactory != null && isPortable(Lambdas.hostOf(shape.lambdaFactory))) {
      return LAMBDA + Lambdas.describe(shape.lambdaFactory);
    } else if (Proxy.isProxyClass(type)) {
      StringBuilder key = new StringBuilder().append(PROXY);
      for (Class<?> implemented : type.getInterfaces()) {
        key.append(of(implemented)).append(' ');
      }
      return key.toString();
    } else if (!type.isHidden()
        && (isJdk || ClassPool.find(type) != null || Loading.isInJdkModule(type))) {
      return type.getName();
    }
    String jvm = Heap.jvmName().replace(' ', '_');
    return PRIVATE + type.getName() + PRIVATE + jvm + PRIVATE + System.identityHashCode(shape);
  }

  static boolean isPortable(Class<?> type) {
    return of(type).indexOf(PRIVATE) < 0;
  }

  /** Loads a class without initializing it. */
  static Class<?> resolve(String key) {
    Class<?> type = KNOWN.get(key);
    if (type == null) {
      type = load(key);
      KNOWN.putIfAbsent(key, type);
    }
    return KNOWN.get(key);
  }

  private static Class<?> load(String key) {
    ClassLoader loader = ClassLoader.getSystemClassLoader();
    try {
      return switch (key.charAt(0)) {
        case ARRAY -> resolve(key.substring(1)).arrayType();
        case LAMBDA -> Lambdas.link(key.substring(1));
        case PROXY ->
            Proxy.newProxyInstance(loader, resolveAll(key.substring(1)), (p, m, a) -> null)
                .getClass();
        case PRIVATE -> {
          String[] parts = key.split(String.valueOf(PRIVATE));
          throw new IllegalStateException(
              parts[1]
                  + " cannot be used in "
                  + Heap.jvmName()
                  + ", because a custom class loader defined it in "
                  + parts[2].replace('_', ' ')
                  + "; put the class on the class path");
        }
        default -> Class.forName(key, false, loader);
      };
    } catch (ReflectiveOperationException e) {
      String name = key.split(" ")[0].replace(String.valueOf(LAMBDA), "a lambda in ");
      Error error =
          new NoClassDefFoundError(
              name + " is missing in " + Heap.jvmName() + "; use the same class path everywhere");
      error.initCause(e);
      throw error;
    }
  }

  /** Resolves keys that are separated by spaces. */
  static Class<?>[] resolveAll(String keys) {
    List<Class<?>> types = new ArrayList<>();
    for (String key : keys.split(" ")) {
      if (!key.isEmpty()) {
        types.add(resolve(key));
      }
    }
    return types.toArray(new Class<?>[0]);
  }
}
