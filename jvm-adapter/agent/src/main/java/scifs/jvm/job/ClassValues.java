package scifs.jvm.job;

import java.lang.invoke.MethodHandle;
import java.lang.invoke.MethodType;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import jdk.internal.misc.Unsafe;
import scifs.jvm.patch.Intercept;
import scifs.jvm.patch.OnReturn;
import scifs.jvm.rewrite.Names;
import scifs.jvm.runtime.object.Jdk;
import scifs.jvm.runtime.type.DirectHandles;

/**
 * Gives each {@code ClassValue} of the application one value per class in the whole job. Languages
 * keep mutable state there, such as Groovy's metaclasses. The JDK would store the values in the
 * {@code Class} objects, of which each JVM has its own.
 */
public final class ClassValues {
  /** Lets a map hold null. */
  private record Value(Object value) {}

  /** Holds state, which this class must not have while the JVM starts. */
  private static final class Internals {
    static final long TABLE = Jdk.offset(ClassValue.class, Names.CLASS_VALUES);
    static final MethodHandle COMPUTE = findCompute();

    private static MethodHandle findCompute() {
      MethodType type = MethodType.methodType(Object.class, Class.class);
      try {
        return DirectHandles.trustedLookup().findVirtual(ClassValue.class, "computeValue", type);
      } catch (ReflectiveOperationException e) {
        throw new LinkageError("ClassValue.computeValue is missing", e);
      }
    }
  }

  private ClassValues() {}

  @OnReturn("java/lang/ClassValue.<init>")
  public static void create(ClassValue<?> values) {
    if (Job.size() > 1 && values.getClass().getClassLoader() != null) {
      Jdk.set(values, ClassValue.class, Names.CLASS_VALUES, new ConcurrentHashMap<>());
    }
  }

  @SuppressWarnings("unchecked")
  private static Map<Class<?>, Value> tableOf(ClassValue<?> values) {
    return (Map<Class<?>, Value>) Unsafe.getUnsafe().getReference(values, Internals.TABLE);
  }

  public static boolean hasTable(ClassValue<?> values) {
    return values.getClass().getClassLoader() != null && tableOf(values) != null;
  }

  @Intercept(value = "java/lang/ClassValue.get(", when = "hasTable")
  public static Object get(ClassValue<?> values, Class<?> type) throws Throwable {
    Map<Class<?>, Value> table = tableOf(values);
    Value known = table.get(type);
    if (known != null) {
      return known.value();
    }
    Value computed = new Value((Object) Internals.COMPUTE.invokeExact(values, type));
    Value faster = table.putIfAbsent(type, computed);
    return (faster != null ? faster : computed).value();
  }

  @Intercept(value = "java/lang/ClassValue.remove(", when = "hasTable")
  public static void remove(ClassValue<?> values, Class<?> type) {
    tableOf(values).remove(type);
  }
}
