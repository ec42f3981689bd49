package scifs.jvm.runtime.symbol;

import java.util.Map;
import java.util.WeakHashMap;
import jdk.internal.vm.annotation.ForceInline;
import scifs.jvm.runtime.heap.Heap;
import scifs.jvm.runtime.object.Identities;
import scifs.jvm.runtime.object.Jdk;
import scifs.jvm.runtime.object.Marks;
import scifs.jvm.runtime.object.SharedObject;
import scifs.jvm.runtime.object.States;
import scifs.jvm.runtime.type.ClassKeys;
import scifs.jvm.runtime.type.Shape;

/**
 * Handles objects that work only in the JVM that created them. The shared heap has a stub for such
 * an object. Other JVMs get an instance of the same class, whose methods throw an exception.
 */
public final class BoundObjects {
  private static volatile boolean hasWarned;

  private BoundObjects() {}

  /** Holds state, which this class must not have while the JVM starts. */
  private static final class Foreign {
    static final Map<Identities.Entry, String> MESSAGES = new WeakHashMap<>();
  }

  /** Returns the text of a stub: the class's key, and the message for other JVMs. */
  public static String describe(Class<?> type, String path) {
    String referrers = path.isEmpty() ? "" : ". It is referenced by " + path;
    return ClassKeys.of(type)
        + "\n"
        + type.getName()
        + " cannot be shared, and works only in "
        + Heap.jvmName()
        + referrers
        + ". Create it in the thread that uses it, or start that thread with scifs.Cluster.startAt";
  }

  /** Returns an object that stands for another JVM's, or throws if its class cannot do that. */
  public static Object createForeign(String stub, int hash) {
    String[] parts = stub.split("\n", 2);
    String key = parts[0];
    String message = parts[1];
    if (ClassKeys.isPrivate(key)) {
      throw refusal(message);
    }
    Class<?> type = ClassKeys.resolve(key);
    // The methods of such classes have no check, or would find inherited fields empty.
    if (!SharedObject.class.isAssignableFrom(type) || Shape.of(type).layout().fields.length > 0) {
      throw refusal(message);
    }
    SharedObject foreign = (SharedObject) Jdk.allocate(type);
    Marks.setHash(foreign, hash);
    Identities.Entry entry = Identities.list(foreign, null);
    synchronized (Foreign.MESSAGES) {
      Foreign.MESSAGES.put(entry, message);
    }
    foreign.$scifs$address = States.FOREIGN;
    return foreign;
  }

  /** Starts every method of a bound class. */
  @ForceInline
  public static void checkLocal(SharedObject object) {
    if (object.$scifs$address == States.FOREIGN) {
      throw foreignUse(object);
    }
  }

  private static RuntimeException foreignUse(SharedObject object) {
    String message;
    synchronized (Foreign.MESSAGES) {
      message = Foreign.MESSAGES.get(Identities.find(object));
    }
    return refusal(message);
  }

  /** Also reports the first case on standard error, because libraries often ignore exceptions. */
  private static RuntimeException refusal(String message) {
    if (!hasWarned) {
      hasWarned = true;
      System.err.println("scifs: " + message);
    }
    return new IllegalStateException(message);
  }
}
