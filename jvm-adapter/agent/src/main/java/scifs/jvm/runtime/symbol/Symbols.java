package scifs.jvm.runtime.symbol;

import java.io.FileDescriptor;
import java.io.FileInputStream;
import java.io.FileOutputStream;
import java.lang.invoke.MethodHandle;
import java.lang.invoke.MethodHandles.Lookup;
import java.lang.invoke.MethodType;
import java.lang.reflect.Member;
import java.nio.file.FileSystem;
import java.nio.file.FileSystems;
import java.security.Provider;
import java.util.Currency;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.object.Identities;
import scifs.jvm.runtime.object.Jdk;
import scifs.jvm.runtime.type.ClassKeys;
import scifs.jvm.runtime.type.ClassPool;
import scifs.jvm.runtime.type.DirectHandles;
import scifs.jvm.runtime.type.Shape;

/**
 * Describes objects that cannot be copied, but of which every JVM has or can create an equivalent.
 * A symbol is a word that names its kind, a space, and the details. The symbols of {@link
 * Constants} have no space.
 */
public final class Symbols {
  private Symbols() {}

  /** Holds state, which this class must not have while the JVM starts. */
  private static final class Defined {
    static final Map<String, Object> BY_SYMBOL = new ConcurrentHashMap<>();
  }

  /** Names an object, such as the standard output, that every JVM of the job defines too. */
  public static void define(String name, Object value, boolean isLockedJobWide) {
    String symbol = "defined " + name;
    Defined.BY_SYMBOL.put(symbol, value);
    if (isLockedJobWide) {
      Constants.registerWithMonitor(value, symbol);
    } else {
      Constants.register(value, symbol);
    }
  }

  /** Returns whether an object is a box that {@code valueOf} returns every time. */
  public static boolean isCachedBox(Object object) {
    if (object instanceof Integer box) {
      return box == Integer.valueOf(box.intValue());
    } else if (object instanceof Long box) {
      return box == Long.valueOf(box.longValue());
    } else if (object instanceof Short box) {
      return box == Short.valueOf(box.shortValue());
    } else if (object instanceof Byte box) {
      return box == Byte.valueOf(box.byteValue());
    }
    return object instanceof Character box && box == Character.valueOf(box.charValue());
  }

  /** Returns false if an instance that is not listed certainly has no symbol. */
  public static boolean mayDescribe(Object object, Shape shape) {
    return shape.isBound
        || isCachedBox(object)
        || object instanceof Provider
        || object instanceof Provider.Service;
  }

  /**
   * Returns the symbol of an object, or null if it has none. It loads no class of the application.
   */
  public static String describe(Object object, Shape shape) {
    Identities.Entry entry = Identities.findIfListed(object);
    if (entry != null && entry.symbol != null) {
      return entry.symbol;
    }
    if (isCachedBox(object)) {
      int value = object instanceof Character c ? c : ((Number) object).intValue();
      return shape.type.getSimpleName() + " " + value;
    }
    if (object instanceof Provider || object instanceof Provider.Service) {
      return Providers.describe(object);
    }
    return shape.isBound ? describeBound(object, shape.type) : null;
  }

  private static String describeBound(Object object, Class<?> type) {
    if (object instanceof Class<?> described) {
      return "class " + ClassKeys.of(described);
    } else if (object instanceof Member member) {
      return "member " + Members.describe(member);
    } else if (object instanceof MethodHandle handle) {
      String details = Recipes.isRecorded(handle) ? null : DirectHandles.describe(handle);
      return details == null ? null : "handle " + details;
    } else if (object instanceof MethodType methodType) {
      return "methodType " + DirectHandles.describe(methodType);
    } else if (object instanceof Lookup lookup) {
      return "lookup " + DirectHandles.describe(lookup);
    } else if (object instanceof ClassLoader loader) {
      return "loader " + ClassPool.installed().idOf(loader);
    } else if (object instanceof Module module
        && !module.isNamed()
        && module.getClassLoader() != null) {
      return "unnamedModule " + ClassPool.installed().idOf(module.getClassLoader());
    } else if (object instanceof Module module
        && module.getLayer() != null
        && ClassPool.isBuiltIn(module.getClassLoader())) {
      return "module " + module.getName();
    } else if (type == FileOutputStream.class || type == FileInputStream.class) {
      return describeStandardStream(Jdk.get(object, type, "fd"));
    } else if (object instanceof FileSystem && object == FileSystems.getDefault()) {
      return "fileSystem default";
    }
    return null;
  }

  private static String describeStandardStream(Object descriptor) {
    if (descriptor == FileDescriptor.in) {
      return "standard in";
    } else if (descriptor == FileDescriptor.out) {
      return "standard out";
    } else if (descriptor == FileDescriptor.err) {
      return "standard err";
    }
    return null;
  }

  private static Object openStandardStream(String name) {
    return switch (name) {
      case "in" -> new FileInputStream(FileDescriptor.in);
      case "out" -> new FileOutputStream(FileDescriptor.out);
      default -> new FileOutputStream(FileDescriptor.err);
    };
  }

  /** Returns this JVM's equivalent of the object that a symbol describes. */
  public static Object resolve(String symbol) {
    int space = symbol.indexOf(' ');
    if (space < 0) {
      return Constants.resolve(symbol);
    }
    String details = symbol.substring(space + 1);
    try {
      return switch (symbol.substring(0, space)) {
        case "Integer" -> Integer.valueOf(details);
        case "Long" -> Long.valueOf(details);
        case "Short" -> Short.valueOf(details);
        case "Byte" -> Byte.valueOf(details);
        case "Character" -> Character.valueOf((char) Integer.parseInt(details));
        case "class" -> ClassKeys.resolve(details);
        case "lookup" -> DirectHandles.lookup(details);
        case "methodType" -> DirectHandles.methodType(details);
        case "currency" -> Currency.getInstance(details);
        case "call" -> Canonicals.repeatCall(details);
        case "week" -> Canonicals.resolveFieldOfWeek(details);
        case "package" -> Canonicals.resolvePackage(details);
        case "service" -> Providers.resolveService(details);
        case "standard" -> openStandardStream(details);
        case "member" -> Members.resolve(details);
        case "handle" -> DirectHandles.resolve(details);
        case "loader" -> ClassPool.installed().findLoader(details);
        case "unnamedModule" -> ClassPool.installed().findLoader(details).getUnnamedModule();
        case "module" -> ClassPool.installed().findModule(details);
        case "provider" -> Providers.resolveProvider(details);
        case "fileSystem" -> FileSystems.getDefault();
        default -> Defined.BY_SYMBOL.get(symbol);
      };
    } catch (ReflectiveOperationException e) {
      throw new LinkageError("cannot find the shared " + symbol + " in " + Heap.jvmName(), e);
    }
  }
}
