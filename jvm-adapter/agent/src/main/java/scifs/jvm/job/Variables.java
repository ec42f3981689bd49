package scifs.jvm.job;

import java.lang.ref.Reference;
import jdk.internal.misc.Unsafe;
import scifs.jvm.patch.Bridge;
import scifs.jvm.patch.Intercept;
import scifs.jvm.runtime.monitor.ThreadContext;
import scifs.jvm.runtime.object.Identities;
import scifs.jvm.runtime.object.Jdk;

/**
 * Lets the thread-local variables of the application follow a thread to another JVM. The JDK's map
 * of them is an ordinary object, so it is simply shared. The variables of the JDK must stay behind,
 * so before a worker's first trip, all others move to a second map.
 */
public final class Variables {
  private static final String MAP = "java/lang/ThreadLocal$ThreadLocalMap.";
  private static final String INHERITABLE = "inheritableThreadLocals";

  /** Keeps the second map in the first, so that a pool which erases that erases both. */
  private static final class SecondMap extends ThreadLocal<Object> {
    static final SecondMap VARIABLE = new SecondMap();
  }

  private Variables() {}

  /**
   * The variables of the JDK and of the adapter describe the thread that really runs. They are
   * constants, or have a subclass of their own. That of a read lock belongs to the lock's owner.
   */
  public static boolean isOfJdk(ThreadLocal<?> variable) {
    Class<?> type = variable.getClass();
    return Identities.findIfListed(variable) != null
        || type != ThreadLocal.class
            && Jdk.contains(type.getModule())
            && !type.getPackageName().equals("java.lang")
            && !type.getPackageName().equals("java.util.concurrent.locks");
  }

  public static boolean isInSecondMap(ThreadLocal<?> variable, Thread thread) {
    ThreadContext context = ThreadContext.find(thread);
    return context != null
        && context.hasTravelled
        && !(variable instanceof SecondMap)
        && !isOfJdk(variable)
        && SecondMap.VARIABLE.get() != null;
  }

  @Intercept(value = "java/lang/ThreadLocal.getMap", when = "isInSecondMap")
  public static Object secondMap() {
    return SecondMap.VARIABLE.get();
  }

  /** Returns the current thread's map of the application's variables. */
  public static Object ofApplication() {
    if (secondMap() == null) {
      // A map cannot be created without an entry.
      ThreadLocal<?> placeholder = new ThreadLocal<>();
      Object second = createMap(placeholder, null);
      remove(second, placeholder);
      moveEntries(Jdk.get(Thread.currentThread(), Thread.class, "threadLocals"), second);
      setOfApplication(second);
    }
    return secondMap();
  }

  private static void moveEntries(Object first, Object second) {
    Unsafe unsafe = Unsafe.getUnsafe();
    // Removing an entry rearranges the table.
    for (Object entry : ((Object[]) Jdk.get(first, first.getClass(), "table")).clone()) {
      Object key = entry == null ? null : ((Reference<?>) entry).get();
      if (key instanceof ThreadLocal<?> variable && !isOfJdk(variable)) {
        put(second, variable, unsafe.getReference(entry, Jdk.offset(entry.getClass(), "value")));
        remove(first, variable);
      }
    }
  }

  public static void setOfApplication(Object map) {
    SecondMap.VARIABLE.set(map);
    ThreadContext.of(Thread.currentThread()).hasTravelled = true;
  }

  /** Returns a thread's map of inheritable variables, or null. */
  public static Object inheritable(Thread thread) {
    return Jdk.get(thread, Thread.class, INHERITABLE);
  }

  public static void setInheritable(Thread thread, Object map) {
    Jdk.set(thread, Thread.class, INHERITABLE, map);
  }

  @Bridge(MAP + "<init>(Ljava/lang/ThreadLocal;Ljava/lang/Object;)")
  private static native Object createMap(Object variable, Object value);

  @Bridge(MAP + "set(")
  private static native void put(Object map, Object variable, Object value);

  @Bridge(MAP + "remove(")
  private static native void remove(Object map, Object variable);
}
