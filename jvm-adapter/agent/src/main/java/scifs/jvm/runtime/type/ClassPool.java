package scifs.jvm.runtime.type;

import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;

/**
 * The job's record of its classes. The job installs it before any of the application's code runs.
 */
public abstract class ClassPool {
  /** The state of one class that all JVMs share. */
  public interface Entry {
    /**
     * Returns the object that holds the static fields, which is the candidate for the first caller.
     */
    Object statics(Object candidate);

    /**
     * Returns true if the caller must run the static initializer, or waits until another JVM has.
     *
     * @throws NoClassDefFoundError if the initializer has failed
     */
    boolean claim();

    void complete(boolean isSuccessful);
  }

  private static ClassPool installed;

  private final Map<String, Entry> loaded = new ConcurrentHashMap<>();

  protected ClassPool() {}

  public final void install() {
    installed = this;
  }

  /** Returns null until this JVM has joined its job. */
  public static ClassPool installed() {
    return installed;
  }

  /** Records a class from the class path that this JVM is about to define. */
  public final void add(String name, int checksum) {
    loaded.put(name, enter(name, checksum));
  }

  /** Returns the entry of a class, or null if it is not from the class path. */
  public static Entry find(Class<?> type) {
    if (type.getClassLoader() != ClassLoader.getSystemClassLoader()) {
      return null;
    }
    return installed.loaded.get(type.getName());
  }

  /**
   * Returns the entry of a class from the class path.
   *
   * @throws LinkageError if another JVM has loaded a class of this name with another checksum
   */
  protected abstract Entry enter(String name, int checksum);

  /** Returns whether the initializer of a class from the class path has completed in any JVM. */
  public abstract boolean isInitialized(String name);

  /** Returns a new entry for a class that only this JVM can load. */
  public abstract Entry enterPrivate(String name);
}
