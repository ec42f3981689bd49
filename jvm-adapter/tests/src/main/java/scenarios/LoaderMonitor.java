package scenarios;

import java.net.URL;
import java.net.URLClassLoader;
import programs.Suite;

/** Locks a custom class loader in its own JVM, and then twice in another. */
public final class LoaderMonitor {
  public static void main(String[] args) {
    ClassLoader loader = new URLClassLoader(new URL[0]);
    lock(loader);
    Suite.remotely(() -> lock(loader));
    Suite.remotely(() -> lock(loader));
  }

  private static void lock(ClassLoader loader) {
    synchronized (loader) {
      System.out.println(Thread.holdsLock(loader));
    }
  }
}
