package scifs.jvm.runtime.symbol;

import static scifs.jvm.runtime.heap.Heap.U;

import java.util.HashMap;
import java.util.IdentityHashMap;
import java.util.Map;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.object.Addresses;
import scifs.jvm.runtime.object.Identities;
import scifs.jvm.runtime.object.Jdk;
import scifs.jvm.runtime.object.Marks;
import scifs.jvm.runtime.object.SharedObject;
import scifs.jvm.runtime.object.States;
import scifs.jvm.runtime.type.ClassKeys;

/**
 * Names the values of the JDK's static final fields, and the {@link Parts} that its initializers
 * leave behind. Each JVM has its own {@code TimeUnit.SECONDS} or {@code
 * WeekFields.ISO.dayOfWeek()}, and the shared heap refers to them by name.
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

  /**
   * The parts by name, because their paths may change later. The class's monitor guards the map,
   * which is null until parts can be found.
   */
  private static Map<String, Object> parts;

  private Constants() {}

  /** The name is the field's class in internal form, a dot, and the field's name. */
  public static void register(Object value, String name) {
    // Strings and classes are recognized without a name.
    if (value == null || value instanceof String || value instanceof Class) {
      return;
    }
    synchronized (Constants.class) {
      if (parts == null) {
        postpone(new Early(value, name));
      }
    }
    if (Marks.isActive()) {
      list(value, name);
    }
  }

  private static void list(Object value, String name) {
    if (Addresses.find(value) == 0 && !Parts.isLogger(value)) {
      // The equivalents in all JVMs need the same hash, or shared maps would lose them.
      Marks.setHash(value, Marks.mix(name.hashCode()));
      Identities.list(value, name);
    }
  }

  private static void postpone(Early constant) {
    if (firstEarly == null) {
      firstEarly = constant;
    } else {
      lastEarly.next = constant;
    }
    lastEarly = constant;
  }

  /** An initializer ends with a call of this for each static field of its class. */
  public static void registerParts(Object value, String field) {
    synchronized (Constants.class) {
      if (parts == null) {
        return;
      }
    }
    listParts(value, field, false);
  }

  private static void listParts(Object value, String field, boolean isLate) {
    if (!Parts.mayLeadToParts(value)) {
      return;
    }
    for (Map.Entry<Object, String> part : Parts.find(value, field, isLate).entrySet()) {
      synchronized (Constants.class) {
        parts.put(part.getValue(), part.getKey());
      }
      Identities.list(part.getKey(), part.getValue());
    }
  }

  /** Names an object whose monitor even the JDK's code locks in all JVMs at once. */
  static void registerWithMonitor(Object value, String name) {
    register(value, name);
    ((SharedObject) value).$scifs$address = States.LISTED_WITH_MONITOR;
  }

  /** Registers the postponed constants, once {@link Marks} is active. */
  public static synchronized void activate() {
    for (Early constant = firstEarly; constant != null; constant = constant.next) {
      list(constant.value, constant.name);
    }
  }

  /** Registers their parts too. That needs the layouts of classes, and so all customizations. */
  public static void activateParts() {
    // The search runs at the end of initializers, including those of the classes that it uses.
    U.ensureClassInitialized(IdentityHashMap.class);
    Early first;
    synchronized (Constants.class) {
      parts = new HashMap<>();
      first = firstEarly;
      firstEarly = null;
      lastEarly = null;
    }
    for (Early constant = first; constant != null; constant = constant.next) {
      // A name with a space is not that of a field, so no path can start with it.
      if (constant.name.indexOf(' ') < 0) {
        listParts(constant.value, constant.name, true);
      }
    }
  }

  /** Returns the value of one of the JDK's static fields, or a part of it. */
  public static Object resolve(String name) {
    int firstDot = name.indexOf('.');
    Class<?> owner = ClassKeys.resolve(name.substring(0, firstDot).replace('/', '.'));
    U.ensureClassInitialized(owner);
    synchronized (Constants.class) {
      Object part = parts.get(name);
      if (part != null) {
        return part;
      }
    }
    int lastDot = name.lastIndexOf('.');
    String step = name.substring(lastDot + 1);
    if (lastDot == firstDot) {
      return Jdk.get(owner, owner, step);
    }
    // This JVM has initialized its classes in another order, and so has found another path first.
    Object part = Parts.follow(resolve(name.substring(0, lastDot)), step);
    if (part == null) {
      throw new LinkageError(
          Heap.jvmName()
              + " lacks the JDK's constant "
              + name
              + "; use the same JDK with the same options everywhere");
    }
    return part;
  }
}
