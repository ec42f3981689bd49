package scifs.jvm.runtime.jdk;

/** The packages and classes that {@code --native-everywhere} has named. */
public final class NativePackages {
  private static String[] patterns = {};

  private NativePackages() {}

  /** Must be called before the first class of the application is rewritten. */
  public static void initialize(String list) {
    patterns = list.split(",");
  }

  /** Returns whether each JVM runs the native code of the class with this binary name. */
  public static boolean contain(String name) {
    for (String pattern : patterns) {
      if (name.equals(pattern)
          || name.startsWith(pattern + ".")
          || name.startsWith(pattern + "$")) {
        return true;
      }
    }
    return false;
  }
}
