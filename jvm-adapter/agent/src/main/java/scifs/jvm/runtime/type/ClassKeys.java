package scifs.jvm.runtime.type;

import java.lang.reflect.Proxy;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.object.Jdk;

/**
 * Identifies classes across JVMs. The key of a class from the JDK or the class path is its name.
 * The others start with a character that gives their kind.
 *
 * <p>The key of a lambda's class contains a method handle, which contains the key of a class. This
 * class, {@link Lambdas} and {@link DirectHandles} therefore call each other.
 */
public final class ClassKeys {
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

  public static String of(Class<?> type) {
    Shape shape = Shape.of(type);
    if (shape.key == null) {
      String key = compute(type, shape);
      KNOWN.putIfAbsent(key, type);
      shape.key = key;
    }
    return shape.key;
  }

  private static String compute(Class<?> type, Shape shape) {
    if (type.isArray()) {
      return ARRAY + of(type.getComponentType());
    }
    if (shape.lambdaFactory != null && isPortable(Lambdas.hostOf(shape.lambdaFactory))) {
      return LAMBDA + Lambdas.describe(shape.lambdaFactory);
    }
    if (Proxy.isProxyClass(type)) {
      StringBuilder key = new StringBuilder().append(PROXY);
      for (Class<?> implemented : type.getInterfaces()) {
        key.append(of(implemented)).append(' ');
      }
      return key.toString();
    }
    if (isFoundByName(type)) {
      return type.getName();
    }
    // Spaces separate keys. The hash tells apart the classes of one name from several loaders.
    String jvm = Heap.jvmName().replace(' ', '_');
    return PRIVATE + type.getName() + PRIVATE + jvm + PRIVATE + System.identityHashCode(shape);
  }

  private static boolean isFoundByName(Class<?> type) {
    if (type.isHidden()) {
      return false;
    }
    ClassLoader loader = type.getClassLoader();
    return loader == null
        || loader == ClassLoader.getPlatformClassLoader()
        || ClassPool.find(type) != null
        || Jdk.contains(type.getModule());
  }

  private static boolean isPortable(Class<?> type) {
    return of(type).indexOf(PRIVATE) < 0;
  }

  /** Returns whether a key is that of a class which only one JVM can load. */
  public static boolean isPrivate(String key) {
    return key.charAt(0) == PRIVATE;
  }

  /** Loads a class without initializing it. */
  public static Class<?> resolve(String key) {
    if (!KNOWN.containsKey(key)) {
      // Two threads may each generate a lambda's class, but both must use the same one.
      KNOWN.putIfAbsent(key, load(key));
    }
    return KNOWN.get(key);
  }

  private static Class<?> load(String key) {
    ClassLoader loader = ClassLoader.getSystemClassLoader();
    String details = key.substring(1);
    try {
      return switch (key.charAt(0)) {
        case ARRAY -> resolve(details).arrayType();
        case LAMBDA -> Lambdas.link(details);
        case PROXY ->
            Proxy.newProxyInstance(loader, resolveAll(details), (p, m, a) -> null).getClass();
        case PRIVATE -> throw refusePrivate(details);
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

  private static RuntimeException refusePrivate(String details) {
    String[] parts = details.split(String.valueOf(PRIVATE));
    String name = parts[0];
    String jvm = parts[1].replace('_', ' ');
    return new IllegalStateException(
        name
            + " cannot be used in "
            + Heap.jvmName()
            + ", because a custom class loader defined it in "
            + jvm
            + "; put the class on the class path");
  }

  /** Resolves keys that are separated by spaces. */
  public static Class<?>[] resolveAll(String keys) {
    List<Class<?>> types = new ArrayList<>();
    for (String key : keys.split(" ")) {
      if (!key.isEmpty()) {
        types.add(resolve(key));
      }
    }
    return types.toArray(new Class<?>[0]);
  }
}
