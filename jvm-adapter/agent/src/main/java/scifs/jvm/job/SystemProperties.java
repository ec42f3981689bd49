package scifs.jvm.job;

import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.BiFunction;
import java.util.function.Function;
import java.util.function.Supplier;
import scifs.jvm.patch.OnReturn;
import scifs.jvm.runtime.object.Jdk;
import scifs.jvm.runtime.symbol.Symbols;

/**
 * The map inside {@code System.getProperties()}, which copies each change to all JVMs.
 *
 * <p>One shared map would be simpler, but the JDK reads properties in static initializers. Such a
 * read must not wait for the heap's lock, whose holder may be waiting for the class.
 */
@SuppressWarnings("serial") // Properties serializes the entries, not its map.
final class SystemProperties extends ConcurrentHashMap<Object, Object> {
  /** These describe a JVM's own installation, or a decision that it cannot revise. */
  private static final Set<String> LOCAL =
      Set.of("java.home", "java.library.path", "sun.boot.library.path", "sun.jnu.encoding");

  private static SystemProperties replica;

  /** The entries that all JVMs have. Only a change that is in progress differs from them. */
  private final Map<Object, Object> published;

  /** Has the hook, which runs while the JVM starts and so must not initialize the outer class. */
  public static final class Removals {
    private Removals() {}

    /** Iterators and {@code removeIf} bypass the methods that a subclass can override. */
    @OnReturn("java/util/concurrent/ConcurrentHashMap.replaceNode")
    public static Object afterReplacing(Object previous, Object map, Object key) {
      if (map instanceof SystemProperties properties) {
        properties.publishIfRemoved(key);
      }
      return previous;
    }
  }

  private SystemProperties(Map<Object, Object> entries) {
    super.putAll(entries);
    published = new ConcurrentHashMap<>(this);
  }

  /** Replaces this JVM's properties with those of rank 0. */
  static void adopt(Map<Object, Object> first) {
    Properties own = System.getProperties();
    for (String key : own.stringPropertyNames()) {
      if (!isLocal(key)) {
        own.remove(key);
      }
    }
    for (Map.Entry<Object, Object> entry : first.entrySet()) {
      if (!isLocal(entry.getKey())) {
        own.put(entry.getKey(), entry.getValue());
      }
    }
  }

  private static boolean isLocal(Object key) {
    return key instanceof String name && (LOCAL.contains(name) || name.startsWith("scifs."));
  }

  /**
   * Starts to copy changes. A JVM must serve requests from here on, or two that are still starting
   * could wait for each other.
   */
  static void replicate() {
    Properties properties = System.getProperties();
    replica = new SystemProperties(properties);
    Jdk.set(properties, Properties.class, "map", replica);
    Symbols.define("systemProperties", properties, false);
    Symbols.define("systemPropertyMap", replica, false);
  }

  /** Applies an operation here, and its effect everywhere else, before any other change starts. */
  private <T> T change(Supplier<T> operation) {
    synchronized (Job.current().propertiesLock) {
      try {
        return operation.get();
      } finally {
        // An operation on many entries can fail after it has changed some.
        publishChanges();
      }
    }
  }

  private void publishIfRemoved(Object key) {
    if (published.containsKey(key) && !containsKey(key)) {
      synchronized (Job.current().propertiesLock) {
        publishChanges();
      }
    }
  }

  private void publishChanges() {
    Map<Object, Object> before = new HashMap<>(published);
    Map<Object, Object> written = new HashMap<>();
    for (Map.Entry<Object, Object> entry : entrySet()) {
      if (before.remove(entry.getKey()) != entry.getValue()) {
        written.put(entry.getKey(), entry.getValue());
      }
    }
    List<Object> removed = new ArrayList<>(before.keySet());
    if (!written.isEmpty() || !removed.isEmpty()) {
      Settings.everywhere(() -> replica.apply(written, removed));
    }
  }

  /** This does not lock the {@code Properties}, whose holder may be waiting for its own turn. */
  private void apply(Map<Object, Object> written, List<Object> removed) {
    published.putAll(written);
    super.putAll(written);
    for (Object key : removed) {
      // This comes first, or the removal would count as a new change.
      published.remove(key);
      super.remove(key);
    }
  }

  @Override
  public Object put(Object key, Object value) {
    return change(() -> super.put(key, value));
  }

  @Override
  public Object putIfAbsent(Object key, Object value) {
    return change(() -> super.putIfAbsent(key, value));
  }

  @Override
  public void putAll(Map<?, ?> entries) {
    changeAll(() -> super.putAll(entries));
  }

  @Override
  public Object remove(Object key) {
    return change(() -> super.remove(key));
  }

  @Override
  public boolean remove(Object key, Object value) {
    return change(() -> super.remove(key, value));
  }

  @Override
  public void clear() {
    changeAll(super::clear);
  }

  @Override
  public Object replace(Object key, Object value) {
    return change(() -> super.replace(key, value));
  }

  @Override
  public boolean replace(Object key, Object expected, Object value) {
    return change(() -> super.replace(key, expected, value));
  }

  @Override
  public void replaceAll(BiFunction<Object, Object, ?> function) {
    changeAll(() -> super.replaceAll(function));
  }

  @Override
  public Object compute(Object key, BiFunction<Object, Object, ?> function) {
    return change(() -> super.compute(key, function));
  }

  @Override
  public Object computeIfAbsent(Object key, Function<Object, ?> function) {
    return change(() -> super.computeIfAbsent(key, function));
  }

  @Override
  public Object computeIfPresent(Object key, BiFunction<Object, Object, ?> function) {
    return change(() -> super.computeIfPresent(key, function));
  }

  @Override
  public Object merge(Object key, Object value, BiFunction<Object, Object, ?> function) {
    return change(() -> super.merge(key, value, function));
  }

  private void changeAll(Runnable operation) {
    change(() -> {
      operation.run();
      return null;
    });
  }
}
