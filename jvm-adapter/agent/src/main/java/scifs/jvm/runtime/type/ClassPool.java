package scifs.jvm.runtime.type;

/**
 * The job's record of its classes and class loaders. The job installs it before any of the
 * application's code runs.
 *
 * <p>The methods that return an ID may run under the heap's lock. Those that find something may
 * call another JVM.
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
    boolean claim(Class<?> type);

    void complete(boolean isSuccessful);

    /** Returns whether the initializer has completed in any JVM. */
    boolean isInitialized();
  }

  private static ClassPool installed;

  protected ClassPool() {}

  public final void install() {
    installed = this;
  }

  /** Returns null until this JVM has joined its job. */
  public static ClassPool installed() {
    return installed;
  }

  /** Returns whether every JVM creates this loader as it starts. */
  public static boolean isBuiltIn(ClassLoader loader) {
    ClassLoader candidate = ClassLoader.getSystemClassLoader();
    while (candidate != null && candidate != loader) {
      candidate = candidate.getParent();
    }
    return candidate == loader;
  }

  /** Returns the entry of one of the application's classes. */
  public abstract Entry entryOf(Class<?> type);

  /** Returns the entry of a class that a loader has defined in this JVM, or null. */
  public abstract Entry entryOf(ClassLoader loader, String name);

  /**
   * Creates a blank instance while another JVM runs the initializer of its class or of a supertype,
   * without waiting for that. Returns null if none is running, or if the caller can create
   * instances itself.
   */
  public abstract Object allocateEarly(Class<?> type);

  /** Returns the rewritten class file of a class that a loader has defined in this JVM, or null. */
  public abstract byte[] classFile(ClassLoader loader, String name);

  /** Returns a word that identifies a loader, or null for the boot loader, in the whole job. */
  public abstract String idOf(ClassLoader loader);

  public abstract ClassLoader findLoader(String id);

  /**
   * Returns whether the application, which is about to lock a loader, does so in all JVMs at once.
   * Tells the user if that would be needed but is impossible.
   */
  public abstract boolean decideOnMonitor(ClassLoader loader);

  /** Returns a module of a built-in loader. */
  public abstract Module findModule(String name);

  /** Returns a class that a loader has defined in any JVM. */
  public abstract Class<?> findClass(ClassLoader loader, String name) throws ClassNotFoundException;

  /** Returns a word that identifies a hidden class, or null if the JDK has generated that. */
  public abstract String idOfHidden(Class<?> type);

  public abstract Class<?> findHidden(String id);
}
