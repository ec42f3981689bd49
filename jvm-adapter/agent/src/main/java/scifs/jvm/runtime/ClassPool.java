package scifs.jvm.runtime;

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

  static ClassPool installed;

  private final Map<String, Entry> loaded = new ConcurrentHashMap<>();

  protected ClassPool() {}

  final void add(String name, int checksum) {
    loaded.put(name, enter(name, checksum));
  }

  /** Returns the entry of a class, or null if it is not from the class path. */
  static Entry find(Class<?> type) {
    boolean isCandidate = type.getClassLoader() == ClassLoader.getSystemClassLoader();
    return isCandidate ? installed.loaded.get(type.getName()) : null;
  }

  public final void install() {
    installed = this;
  }

  /**
   * Returns the entry of a class from the class path.
   *
   * @throws LinkageError if another JVM has loaded a class of this name with another checksum
   */
  protected abstract Entry enter(String name, int checksum);

  protected abstract boolean isInitialized(String name);

  /** Returns a new entry for a class that only this JVM can load. */
  protected abstract Entry enterPrivate(String name);
}
