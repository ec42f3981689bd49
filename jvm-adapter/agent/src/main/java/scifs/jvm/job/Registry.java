package scifs.jvm.job;

import java.util.HashMap;
import java.util.IdentityHashMap;
import java.util.Map;

/**
 * Gives job-wide IDs to class loaders or hidden classes, without calling another JVM. An ID names
 * the JVM that owns the object. The names of the heap's types contain IDs and are never removed, so
 * neither is an object that has one.
 */
final class Registry<T> {
  private final Map<String, T> byId = new HashMap<>();
  private final Map<T, String> ids = new IdentityHashMap<>();

  /** Returns the ID of an object. One that has none yet belongs to this JVM. */
  synchronized String idOf(T object) {
    String id = ids.get(object);
    if (id == null) {
      id = jobPrefix() + Job.rank() + "." + ids.size();
      add(id, object);
    }
    return id;
  }

  /** Returns null if this JVM has no object with this ID yet. */
  synchronized T find(String id) {
    return byId.get(id);
  }

  /** Returns the object with this ID, which is the candidate unless another thread was faster. */
  synchronized T add(String id, T candidate) {
    if (byId.putIfAbsent(id, candidate) == null) {
      ids.put(candidate, id);
    }
    return byId.get(id);
  }

  private static String jobPrefix() {
    return Job.salt() + ".";
  }

  static Node ownerOf(String id) {
    if (!id.startsWith(jobPrefix())) {
      throw new NoClassDefFoundError(
          "the heap has an object whose class another job has generated, or loaded with a custom"
              + " class loader; share only instances of classes from the class path between jobs");
    }
    String rank = id.substring(jobPrefix().length(), id.lastIndexOf('.'));
    return Job.current().nodes[Integer.parseInt(rank)];
  }
}
