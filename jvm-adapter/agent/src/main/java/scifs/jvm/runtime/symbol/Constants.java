package scifs.jvm.runtime.symbol;

import static scifs.jvm.runtime.heap.Heap.U;

import scifs.jvm.patch.OnReturn;
import scifs.jvm.runtime.object.Addresses;
import scifs.jvm.runtime.object.Identities;
import scifs.jvm.runtime.object.Jdk;
import scifs.jvm.runtime.object.Marks;
import scifs.jvm.runtime.object.SharedObject;
import scifs.jvm.runtime.object.States;
import scifs.jvm.runtime.type.ClassKeys;

/**
 * Names the values of the JDK's static final fields. Each JVM has its own {@code TimeUnit.SECONDS}
 * or {@code Collections.EMPTY_LIST}, and the shared heap refers to them by name.
 */
public final class Constants {
  /** A constant from before the heap was open, when even collections may not have worked yet. */
  private static final class Early {
    final Object value;
    final String name;
    Early next;

    Early(Object value, String name) {
      this.value = value;
      this.name = name;
    }
  }

  // Oldest first, because the first name of an object is the one that counts.
  private static Early firstEarly;
  private static Early lastEarly;

  private Constants() {}

  /** The name is the field's class in internal form, a dot, and the field's name. */
  public static void register(Object value, String name) {
    // Strings and classes are recognized without a name.
    if (value == null || value instanceof String || value instanceof Class) {
      return;
    }
    synchronized (Constants.class) {
      if (!Marks.isActive()) {
        postpone(new Early(value, name));
        return;
      }
    }
    if (Addresses.find(value) == 0 && !isLogger(value)) {
      // The equivalents in all JVMs need the same hash, or shared maps would lose them.
      Marks.setHash(value, Marks.mix(name.hashCode()));
      Identities.list(value, name);
    }
  }

  /** The job has one tree of loggers, in which every JVM finds the same object. */
  private static boolean isLogger(Object value) {
    return value.getClass().getName().equals("java.util.logging.Logger");
  }

  private static void postpone(Early constant) {
    if (firstEarly == null) {
      firstEarly = constant;
    } else {
      lastEarly.next = constant;
    }
    lastEarly = constant;
  }

  /** Currencies are compared by identity. */
  @OnReturn("java/util/Currency.<init>")
  public static void registerCurrency(Object currency, String code) {
    register(currency, "currency " + code);
  }

  /** Names an object whose monitor even the JDK's code locks in all JVMs at once. */
  static void registerWithMonitor(Object value, String name) {
    register(value, name);
    ((SharedObject) value).$scifs$address = States.LISTED_WITH_MONITOR;
  }

  /** Registers the postponed constants, once {@link Marks} is active. */
  public static synchronized void activate() {
    for (Early constant = firstEarly; constant != null; constant = constant.next) {
      register(constant.value, constant.name);
    }
    firstEarly = null;
    lastEarly = null;
  }

  /**
   * Returns the value of a static final field of the JDK, given a name as for {@link #register}.
   */
  public static Object resolve(String name) {
    int dot = name.indexOf('.');
    Class<?> owner = ClassKeys.resolve(name.substring(0, dot).replace('/', '.'));
    U.ensureClassInitialized(owner);
    return Jdk.get(owner, owner, name.substring(dot + 1));
  }
}
