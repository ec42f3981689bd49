package scifs.jvm.runtime.symbol;

import java.lang.reflect.Method;
import java.nio.charset.CoderResult;
import java.time.DayOfWeek;
import java.time.temporal.WeekFields;
import java.util.List;
import jdk.internal.access.SharedSecrets;
import scifs.jvm.patch.OnReturn;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.object.Identities;
import scifs.jvm.runtime.object.Jdk;
import scifs.jvm.runtime.type.ClassKeys;
import scifs.jvm.runtime.type.ClassPool;

/**
 * Names the objects that the JDK creates on demand, once for each key, and that it promises to be
 * unique. No initializer leaves them behind, so another JVM repeats the call instead.
 */
public final class Canonicals {
  private static final List<String> FIELDS_OF_WEEK =
      List.of("dayOfWeek", "weekOfMonth", "weekOfYear", "weekOfWeekBasedYear", "weekBasedYear");

  private Canonicals() {}

  @OnReturn("java/util/Currency.<init>")
  public static void registerCurrency(Object currency, String code) {
    Constants.register(currency, "currency " + code);
  }

  @OnReturn("java/time/temporal/WeekFields.of(Ljava/time/DayOfWeek;")
  public static WeekFields registerWeek(WeekFields week, DayOfWeek firstDay, int minimalDays) {
    // This field is the last to be registered.
    if (Identities.findIfListed(week.weekBasedYear()) == null) {
      registerCall(week, "java.time.temporal.WeekFields.of", firstDay, minimalDays);
      for (String field : FIELDS_OF_WEEK) {
        String symbol = "week " + firstDay + " " + minimalDays + " " + field;
        Constants.register(Jdk.get(week, WeekFields.class, field), symbol);
      }
    }
    return week;
  }

  @OnReturn({
    "java/nio/charset/CoderResult.malformedForLength",
    "java/nio/charset/CoderResult.unmappableForLength"
  })
  public static CoderResult registerError(CoderResult error, int length) {
    if (Identities.findIfListed(error) == null) {
      String factory = error.isMalformed() ? "malformedForLength" : "unmappableForLength";
      registerCall(error, "java.nio.charset.CoderResult." + factory, length);
    }
    return error;
  }

  @OnReturn("java/awt/AWTKeyStroke.getCachedStroke")
  public static Object registerStroke(
      Object stroke, char key, int code, int modifiers, boolean isRelease) {
    // Different arguments can mean the same modifiers, but all JVMs must choose the same name.
    Class<?> declaring = ClassKeys.resolve("java.awt.AWTKeyStroke");
    int normalized = Heap.U.getInt(stroke, Jdk.offset(declaring, "modifiers"));
    registerCall(
        stroke, "java.awt.AWTKeyStroke.getCachedStroke", (int) key, code, normalized, isRelease);
    return stroke;
  }

  @OnReturn("javax/net/SocketFactory.getDefault")
  public static Object registerSocketFactory(Object factory) {
    registerCall(factory, "javax.net.SocketFactory.getDefault");
    return factory;
  }

  @OnReturn("javax/net/ServerSocketFactory.getDefault")
  public static Object registerServerSocketFactory(Object factory) {
    registerCall(factory, "javax.net.ServerSocketFactory.getDefault");
    return factory;
  }

  /** A package outside a module needs no name, because other JVMs get it with its classes. */
  @OnReturn("java/lang/Package.<init>(Ljava/lang/String;Ljava/lang/Module;)")
  public static void registerPackage(Object created, String name, Module module) {
    ClassLoader loader = module.getClassLoader();
    // ClassPool.isBuiltIn would throw while a custom system class loader is being created.
    boolean isBuiltIn = loader == null || loader.getClass().getNestHost() == builtInLoaders();
    if (module.getLayer() != null && isBuiltIn) {
      Constants.register(created, "package " + module.getName() + " " + name);
    }
  }

  private static Class<?> builtInLoaders() {
    return ClassLoader.getPlatformClassLoader().getClass().getNestHost();
  }

  static Package resolvePackage(String details) {
    String[] words = details.split(" ");
    Module module = ClassPool.installed().findModule(words[0]);
    ClassLoader loader = module.getClassLoader();
    if (loader == null) {
      loader = (ClassLoader) Jdk.get(builtInLoaders(), builtInLoaders(), "BOOT_LOADER");
    }
    return SharedSecrets.getJavaLangAccess().definePackage(loader, words[1], module);
  }

  /** The method is static, and none of its overloads has the same number of parameters. */
  private static void registerCall(Object result, String method, Object... arguments) {
    StringBuilder symbol = new StringBuilder("call ").append(method);
    for (Object argument : arguments) {
      symbol.append(' ').append(argument);
    }
    Constants.register(result, symbol.toString());
  }

  static Object repeatCall(String details) throws ReflectiveOperationException {
    String[] words = details.split(" ");
    int dot = words[0].lastIndexOf('.');
    String name = words[0].substring(dot + 1);
    Object[] arguments = new Object[words.length - 1];
    for (Method method : ClassKeys.resolve(words[0].substring(0, dot)).getDeclaredMethods()) {
      if (method.getName().equals(name) && method.getParameterCount() == arguments.length) {
        for (int i = 0; i < arguments.length; i++) {
          arguments[i] = parse(words[i + 1], method.getParameterTypes()[i]);
        }
        method.setAccessible(true);
        return method.invoke(null, arguments);
      }
    }
    throw new NoSuchMethodException(words[0]);
  }

  private static Object parse(String word, Class<?> type) throws ReflectiveOperationException {
    if (type.isEnum()) {
      return type.getField(word).get(null);
    } else if (type == boolean.class) {
      return Boolean.valueOf(word);
    } else if (type == char.class) {
      return (char) Integer.parseInt(word);
    }
    return Integer.valueOf(word);
  }

  static Object resolveFieldOfWeek(String details) {
    String[] words = details.split(" ");
    WeekFields week = WeekFields.of(DayOfWeek.valueOf(words[0]), Integer.parseInt(words[1]));
    return Jdk.get(week, WeekFields.class, words[2]);
  }
}
