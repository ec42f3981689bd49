package scifs.jvm.runtime.type;

import java.lang.reflect.Proxy;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import scifs.jvm.runtime.heap.Heap;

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

  private static final char HIDDEN = '/';
  private static final char CUSTOM_LOADER = '#';

  /** The JDK has generated the class for its own use, so no other JVM can find it. */
  private static final char PRIVATE = '!';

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
    if (shape.lambdaFactory != null) {
      return LAMBDA + Lambdas.describe(shape.lambdaFactory);
    }
    ClassPool pool = ClassPool.installed();
    if (Proxy.isProxyClass(type)) {
      return PROXY + pool.idOf(type.getClassLoader()) + " " + ofAll(List.of(type.getInterfaces()));
    }
    if (type.isHidden()) {
      String id = pool.idOfHidden(type);
      return id != null ? HIDDEN + id : PRIVATE + Words.join(type.getName(), Heap.jvmName());
    }
    if (ClassPool.isBuiltIn(type.getClassLoader())) {
      return type.getName();
    }
    return CUSTOM_LOADER + Words.join(pool.idOf(type.getClassLoader()), type.getName());
  }

  /** Returns the keys of several classes as {@link Words}. */
  public static String ofAll(List<Class<?>> types) {
    List<String> keys = new ArrayList<>();
    for (Class<?> type : types) {
      keys.add(of(type));
    }
    return Words.join(keys);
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
    String details = key.substring(1);
    try {
      return switch (key.charAt(0)) {
        case ARRAY -> resolve(details).arrayType();
        case LAMBDA -> Lambdas.link(details);
        case PROXY -> generateProxy(details.split(" ", 2));
        case HIDDEN -> ClassPool.installed().findHidden(details);
        case CUSTOM_LOADER -> findInLoader(Words.split(details));
        case PRIVATE -> throw refusePrivate(Words.split(details));
        default -> Class.forName(key, false, ClassLoader.getSystemClassLoader());
      };
    } catch (ReflectiveOperationException e) {
      String name = key.charAt(0) == LAMBDA ? "a lambda in " + Words.split(details)[0] : key;
      Error error =
          new NoClassDefFoundError(
              name + " is missing in " + Heap.jvmName() + "; add it to the class path of this job");
      error.initCause(e);
      throw error;
    }
  }

  private static Class<?> generateProxy(String[] loaderAndInterfaces) {
    ClassLoader loader = ClassPool.installed().findLoader(loaderAndInterfaces[0]);
    Class<?>[] interfaces = resolveAll(loaderAndInterfaces[1]);
    return Proxy.newProxyInstance(loader, interfaces, (p, m, a) -> null).getClass();
  }

  private static Class<?> findInLoader(String[] loaderAndName) throws ClassNotFoundException {
    ClassPool pool = ClassPool.installed();
    return pool.findClass(pool.findLoader(loaderAndName[0]), loaderAndName[1]);
  }

  private static RuntimeException refusePrivate(String[] nameAndJvm) {
    return new IllegalStateException(
        nameAndJvm[0]
            + " cannot be used in "
            + Heap.jvmName()
            + ", because the JDK generated it in "
            + nameAndJvm[1]
            + "; create its instance in the thread that uses it");
  }

  /** Resolves the result of {@link #ofAll}. */
  public static Class<?>[] resolveAll(String keys) {
    List<Class<?>> types = new ArrayList<>();
    for (String key : Words.split(keys)) {
      if (!key.isEmpty()) {
        types.add(resolve(key));
      }
    }
    return types.toArray(new Class<?>[0]);
  }
}
