package scifs.jvm.runtime;

import scifs.jvm.patch.Intercept;
import scifs.jvm.patch.OnReturn;
import scifs.jvm.patch.Redirect;

/**
 * Names the values of the JDK's static final fields. Each JVM has its own {@code TimeUnit.SECONDS}
 * or {@code Collections.EMPTY_LIST}, and the shared heap refers to them by name.
 */
public final class Constants {
  /** Constants from before the heap was open, as a list of (value, name, next). */
  private static Object[] early;

  private Constants() {}

  /** The name is the field's class in internal form, a dot, and the field's name. */
  public static void register(Object value, String name) {
    if (value == null || value instanceof String || value instanceof Class) {
      return;
    }
    synchronized (Constants.class) {
      if (!Marks.isActive()) {
        early = new Object[] {value, name, early};
        return;
      }
    }
    if (!Addresses.isShared(value)) {
      Marks.setHash(value, Marks.mix(name.hashCode()));
      Identities.list(value, name);
    }
  }

  /** Currencies are compared by identity. */
  @OnReturn("java/util/Currency.<init>")
  public static void registerCurrency(Object currency, String code) {
    register(currency, "currency " + code);
  }

  /** Names an object whose monitor even the JDK's code locks in all JVMs at once. */
  static void registerWithMonitor(Object value, String name) {
    register(value, name);
    ((SharedObject) value).$scifs$address = Addresses.LISTED_WITH_MONITOR;
  }

  static synchronized void activate() {
    Object[] reversed = null;
    for (Object[] item = early; item != null; item = (Object[]) item[2]) {
      reversed = new Object[] {item[0], item[1], reversed};
    }
    early = null;
    for (Object[] item = reversed; item != null; item = (Object[]) item[2]) {
      register(item[0], (String) item[1]);
    }
  }

  static Object resolve(String name) {
    int dot = name.indexOf('.');
    Class<?> owner = ClassKeys.resolve(name.substring(0, dot).replace('/', '.'));
    Heap.U.ensureClassInitialized(owner);
    return Jdk.get(owner, owner, name.substring(dot + 1));
  }

  // Objects of which each JVM has its own must have equal hashes, or shared maps would lose them.

  public static int hashOf(Class<?> type) {
    String name = type.getName();
    int hash = Marks.isActive() ? name.hashCode() : 0;
    // While the JVM starts, String.hashCode would initialize classes in the wrong order.
    for (int i = 0; !Marks.isActive() && i < name.length(); i++) {
      hash = hash * 31 + name.charAt(i);
    }
    return hash & Integer.MAX_VALUE;
  }

  /** Makes {@code Set.of} and {@code Map.of} iterate in the same order in all JVMs. */
  @Redirect("jdk/internal/misc/CDS.getRandomSeedForDumping")
  public static long iterationSeed() {
    return 1;
  }

  @Intercept("java/lang/Enum.hashCode")
  public static int enumHashCode(Enum<?> constant) {
    return constant.name().hashCode() + hashOf(constant.getDeclaringClass()) & Integer.MAX_VALUE;
  }

  @Redirect("java/lang/System.identityHashCode")
  public static int identityHashCode(Object object) {
    boolean isSymbol =
        object instanceof Class
            || object instanceof Enum
            || object instanceof String string && Strings.isInterned(string)
            || Symbols.isCachedBox(object);
    return isSymbol ? object.hashCode() & Integer.MAX_VALUE : System.identityHashCode(object);
  }
}
