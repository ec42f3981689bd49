package scifs.jvm.runtime;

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
import java.security.Security;
import java.util.Currency;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;

/**
 * Describes objects that cannot be copied, but of which every JVM has or can create an equivalent.
 * A symbol is a word that names its kind, a space, and the details. The symbols of {@link
 * Constants} have no space.
 */
public final class Symbols {
  private static final String LOGGER = "java.util.logging.Logger";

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

  static boolean isCachedBox(Object object) {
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

  /**
   * Returns the symbol of an object, or null if it has none. It loads no class of the application.
   */
  static String describe(Object object, Shape shape) {
    boolean mayBeListed =
        object instanceof SharedObject s
            ? s.$scifs$address < Addresses.OBSERVED
            : !Marks.isBlank(Marks.ofArray(object));
    Identities.Entry entry = mayBeListed ? Identities.find(object) : null;
    if (entry != null && entry.symbol != null) {
      return entry.symbol;
    } else if (isCachedBox(object)) {
      int value = object instanceof Character c ? c : ((Number) object).intValue();
      return shape.type.getSimpleName() + " " + value;
    } else if (!shape.isBound) {
      return null;
    } else if (object instanceof Class<?> type) {
      return "class " + ClassKeys.of(type);
    } else if (object instanceof Member member) {
      return "member " + Members.describe(member);
    } else if (object instanceof MethodHandle handle) {
      return Members.describe(handle);
    } else if (object instanceof MethodType type) {
      return "methodType " + type.toMethodDescriptorString();
    } else if (object instanceof Lookup lookup && lookup.hasFullPrivilegeAccess()) {
      return "lookup " + ClassKeys.of(lookup.lookupClass());
    } else if (object instanceof Module module && module.getLayer() == ModuleLayer.boot()) {
      return "module " + module.getName();
    } else if (object instanceof Provider provider && shape.type.getModule().isNamed()) {
      return "provider " + provider.getName();
    } else if (object instanceof Provider.Service service
        && service.getProvider().getClass().getModule().isNamed()) {
      return "service "
          + service.getProvider().getName()
          + " "
          + service.getType()
          + " "
          + service.getAlgorithm();
    } else if (shape.type == FileOutputStream.class || shape.type == FileInputStream.class) {
      Object file = Jdk.get(object, shape.type, "fd");
      return file == FileDescriptor.in
          ? "standard in"
          : file == FileDescriptor.out
              ? "standard out"
              : file == FileDescriptor.err ? "standard err" : null;
    } else if (object instanceof FileSystem && object == FileSystems.getDefault()) {
      return "fileSystem default";
    }
    // Naming the class would load its module's classes, which need not be present.
    Object name = shape.type.getName().equals(LOGGER) ? Jdk.get(object, shape.type, "name") : null;
    return name == null ? null : "logger " + name;
  }

  private static Object findService(String[] words) {
    return Security.getProvider(words[0]).getService(words[1], words[2]);
  }

  static Object resolve(String symbol) {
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
        case "lookup" -> Members.lookupIn(ClassKeys.resolve(details));
        case "methodType" -> Members.methodType(details);
        case "currency" -> Currency.getInstance(details);
        case "service" -> findService(details.split(" ", 3));
        case "standard" ->
            details.equals("in")
                ? new FileInputStream(FileDescriptor.in)
                : new FileOutputStream(
                    details.equals("out") ? FileDescriptor.out : FileDescriptor.err);
        case "member" -> Members.resolveMember(details);
        case "handle" -> Members.resolveMethodHandle(details);
        case "variable" -> Members.resolveVarHandle(details);
        case "module" -> ModuleLayer.boot().findModule(details).orElseThrow();
        case "provider" -> Security.getProvider(details);
        case "fileSystem" -> FileSystems.getDefault();
        case "logger" ->
            ClassKeys.resolve(LOGGER).getMethod("getLogger", String.class).invoke(null, details);
        default -> Defined.BY_SYMBOL.get(symbol);
      };
    } catch (ReflectiveOperationException e) {
      throw new LinkageError("cannot find the shared " + symbol + " in " + Heap.jvmName(), e);
    }
  }
}
