package scifs.jvm.runtime.symbol;

import static scifs.jvm.runtime.heap.Heap.U;

import java.lang.ref.Reference;
import java.security.Provider;
import java.util.ArrayDeque;
import java.util.Collection;
import java.util.IdentityHashMap;
import java.util.Map;
import java.util.Queue;
import scifs.jvm.runtime.object.Identities;
import scifs.jvm.runtime.object.Jdk;
import scifs.jvm.runtime.object.Marks;
import scifs.jvm.runtime.type.Field;
import scifs.jvm.runtime.type.Shape;

/**
 * Finds the <em>parts</em> of one of the JDK's static fields: the instances of its own package's
 * classes that it reaches when the initializer of its class ends. Every JVM runs the same
 * initializer, so the path to a part leads to the equivalent object in each of them.
 *
 * <p>The search passes through other objects, but does not count them as parts. The program may
 * change an array or a collection, and an instance from another package may be a setting, such as
 * the default time zone. The search runs none of the objects' code. It does not follow volatile
 * fields or reference objects, because caches that are filled later use those.
 */
final class Parts {
  /** How an object was reached. The first step is the name of the static field. */
  private static final class Path {
    final Object target;
    final Path parent;
    final String step;
    final int hash;

    Path(Object target, Path parent, String step) {
      this.target = target;
      this.parent = parent;
      this.step = step;
      hash = (parent == null ? 0 : parent.hash * 31) + step.hashCode();
    }

    String name() {
      StringBuilder name = new StringBuilder(step);
      for (Path path = parent; path != null; path = path.parent) {
        name.insert(0, '.').insert(0, path.step);
      }
      return name.toString();
    }
  }

  /** Holds state, which this class must not have while the JVM starts. */
  private static final class Hashed {
    static final Map<Object, Object> OBJECTS = new IdentityHashMap<>();
  }

  private final String packageName;
  private final boolean followsOnlyFinalFields;
  private final Map<Object, Object> visited = new IdentityHashMap<>();
  private final Queue<Path> unexplored = new ArrayDeque<>();
  private final Map<Object, String> names = new IdentityHashMap<>();

  /**
   * An object has a hash that only this JVM knows. If it is the key of a table, the same path may
   * lead to a different entry in another JVM.
   */
  private boolean hasForeignHash;

  private Parts(String field, boolean followsOnlyFinalFields) {
    packageName = field.substring(0, field.lastIndexOf('/')).replace('/', '.');
    this.followsOnlyFinalFields = followsOnlyFinalFields;
  }

  /**
   * Returns the names of the parts that have none yet, and gives them the same hash in all JVMs. A
   * search that is late follows only final fields, because the others may have changed meanwhile.
   */
  static Map<Object, String> find(Object value, String field, boolean isLate) {
    Parts search = new Parts(field, isLate);
    Path root = new Path(value, null, field);
    Identities.Entry entry = Identities.findIfListed(value);
    if (entry != null && field.equals(entry.symbol)) {
      search.unexplored.add(root);
    } else if (!isLate) {
      search.visit(root);
    }
    while (!search.unexplored.isEmpty() && !search.hasForeignHash) {
      search.explore(search.unexplored.remove());
    }
    return search.hasForeignHash ? Map.of() : search.names;
  }

  /** Returns the object to which one step of a path leads, or null if there is none. */
  static Object follow(Object holder, String step) {
    if (holder == null) {
      return null;
    }
    if (holder instanceof Object[] elements) {
      int index = Integer.parseInt(step);
      return index < elements.length ? elements[index] : null;
    }
    for (Field field : Shape.of(holder.getClass()).layout().fields) {
      if (field.isReference && stepOf(field).equals(step)) {
        return U.getReference(holder, field.localOffset);
      }
    }
    return null;
  }

  /** The offset tells a field from a hidden one of a superclass. */
  private static String stepOf(Field field) {
    return field.name + "@" + field.sharedOffset;
  }

  private void explore(Path path) {
    if (path.target instanceof Object[] elements) {
      for (int i = 0; i < elements.length; i++) {
        if (mayLeadToParts(elements[i])) {
          visit(new Path(elements[i], path, Integer.toString(i)));
        }
      }
    } else if (isOrdinary(path.target)) {
      for (Field field : Shape.of(path.target.getClass()).layout().fields) {
        Object value = isFollowed(field) ? U.getReference(path.target, field.localOffset) : null;
        if (mayLeadToParts(value)) {
          visit(new Path(value, path, stepOf(field)));
        }
      }
    }
  }

  private boolean isFollowed(Field field) {
    boolean isConstant = field.isFinal || field.isCopied;
    return field.isReference && !field.isVolatile && (isConstant || !followsOnlyFinalFields);
  }

  /** Other JVMs recognize the remaining objects by their values, or they refer to nothing. */
  static boolean mayLeadToParts(Object object) {
    if (object == null || object instanceof String || object instanceof Class) {
      return false;
    }
    boolean isBox =
        object instanceof Character
            || object instanceof Number && object.getClass().getPackageName().equals("java.lang");
    return !isBox && (object instanceof Object[] || !Jdk.isArray(object));
  }

  private void visit(Path path) {
    Object object = path.target;
    Identities.Entry entry = Identities.findIfListed(object);
    if (entry != null && entry.symbol != null) {
      return;
    }
    if (!isOrdinary(object)) {
      hasForeignHash |= !Marks.isBlank(Marks.ofArray(object));
    } else if (!giveHash(object, path.hash)) {
      hasForeignHash = true;
    } else if (visited.put(object, object) == null) {
      unexplored.add(path);
      if (isPart(object)) {
        names.put(object, path.name());
      }
    }
  }

  /** Returns false if the object has a hash that no search has given it, or is locked. */
  private static synchronized boolean giveHash(Object object, int hash) {
    if (Marks.setHash(object, Marks.mix(hash))) {
      Hashed.OBJECTS.put(object, object);
    }
    return Hashed.OBJECTS.containsKey(object);
  }

  private boolean isPart(Object object) {
    boolean isContainer =
        object instanceof Object[]
            || object instanceof Collection
            || object instanceof Map
            || object instanceof Map.Entry;
    return !isContainer && object.getClass().getPackageName().equals(packageName);
  }

  /** Returns false for the application's objects, and for those that have rules of their own. */
  private static boolean isOrdinary(Object object) {
    if (object instanceof Object[]) {
      return true;
    }
    boolean hasOwnRule =
        object instanceof Reference
            || object instanceof Thread
            || object instanceof ThreadGroup
            || object instanceof Provider
            || object instanceof Provider.Service
            || isLogger(object);
    if (hasOwnRule || !Jdk.contains(object.getClass().getModule())) {
      return false;
    }
    Shape shape = Shape.of(object.getClass());
    // This determines whether the class is bound or customized.
    shape.layout();
    return !shape.isBound && shape.customization == null;
  }

  /** The job has one tree of loggers, in which every JVM finds the same object. */
  static boolean isLogger(Object object) {
    return object.getClass().getName().equals("java.util.logging.Logger");
  }
}
