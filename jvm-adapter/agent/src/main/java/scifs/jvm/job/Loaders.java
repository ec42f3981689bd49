package scifs.jvm.job;

import java.security.SecureClassLoader;
import java.util.List;
import java.util.Map;
import scifs.jvm.patch.Bridge;
import scifs.jvm.patch.Intercept;
import scifs.jvm.rewrite.Names;
import scifs.jvm.runtime.mirror.Exports;
import scifs.jvm.runtime.object.Identities;
import scifs.jvm.runtime.object.Jdk;
import scifs.jvm.runtime.object.Marks;
import scifs.jvm.runtime.type.ClassPool;

/**
 * Makes class loaders usable in every JVM. A loader belongs to the JVM that created it. The others
 * have a <em>mirror</em>: an instance of the same class, in which they define their copies of its
 * classes. The methods of its subclasses are forwarded, as those of any bound object. Those of
 * {@code ClassLoader} run on the mirror, because the JVM calls them for its own bookkeeping, and
 * the ones below ask the owner.
 */
public final class Loaders {
  private static final String BOOT = "boot";

  /** Starts the ID of a built-in loader, which is followed by its distance from the class path. */
  private static final String BUILT_IN = "builtIn";

  /** The fields of {@code ClassLoader} that do not depend on the loader's identity. */
  private static final List<String> PLAIN_FIELDS =
      List.of(
          "assertionLock",
          "classes",
          "defaultDomain",
          "libraries",
          "package2certs",
          "packages",
          "parallelLockMap");

  private static final List<String> IDENTIFYING_FIELDS = List.of("name", "nameAndId", "parent");

  /** Unless this field is null, a class asks its loader whether assertions are enabled. */
  private static final String ASSERTIONS = "classAssertionStatus";

  private static final Registry<ClassLoader> CUSTOM = new Registry<>();

  /** The values are those of {@link #IDENTIFYING_FIELDS}. */
  private record Description(
      Class<?> type, int hash, Object link, boolean setsAssertions, Object[] values) {}

  /** Is parallel capable, so the JVM does not lock a mirror while that waits for its owner. */
  private static final class Template extends SecureClassLoader {
    static {
      registerAsParallelCapable();
    }
  }

  private Loaders() {}

  static String idOf(ClassLoader loader) {
    if (loader == null) {
      return BOOT;
    }
    if (!ClassPool.isBuiltIn(loader)) {
      return CUSTOM.idOf(loader);
    }
    int distance = 0;
    while (builtIn(distance) != loader) {
      distance++;
    }
    return BUILT_IN + distance;
  }

  private static ClassLoader builtIn(int distance) {
    return distance == 0 ? ClassLoader.getSystemClassLoader() : builtIn(distance - 1).getParent();
  }

  static ClassLoader find(String id) {
    if (id.equals(BOOT)) {
      return null;
    }
    if (id.startsWith(BUILT_IN)) {
      return builtIn(Integer.parseInt(id.substring(BUILT_IN.length())));
    }
    ClassLoader known = CUSTOM.find(id);
    if (known != null) {
      return known;
    }
    Node owner = Registry.ownerOf(id);
    ClassLoader mirror = createMirror(owner.call(() -> describe(CUSTOM.find(id))));
    Namespace.attach(mirror, owner);
    return CUSTOM.add(id, mirror);
  }

  private static Description describe(ClassLoader loader) {
    Object[] values = new Object[IDENTIFYING_FIELDS.size()];
    for (int i = 0; i < values.length; i++) {
      values[i] = Jdk.get(loader, ClassLoader.class, IDENTIFYING_FIELDS.get(i));
    }
    boolean setsAssertions = Jdk.get(loader, ClassLoader.class, ASSERTIONS) != null;
    int hash = System.identityHashCode(loader);
    return new Description(loader.getClass(), hash, Exports.createLink(), setsAssertions, values);
  }

  private static ClassLoader createMirror(Description description) {
    ClassLoader mirror = (ClassLoader) Jdk.allocate(description.type());
    Marks.setHash(mirror, description.hash());
    // Locking the mirror then takes the slow path, which leads to decideOnMonitor.
    Identities.list(mirror, null);
    Template template = new Template();
    for (String field : PLAIN_FIELDS) {
      Jdk.set(mirror, ClassLoader.class, field, Jdk.get(template, ClassLoader.class, field));
    }
    if (mirror instanceof SecureClassLoader) {
      Jdk.copyFields(template, mirror, SecureClassLoader.class);
    }
    for (int i = 0; i < IDENTIFYING_FIELDS.size(); i++) {
      Jdk.set(mirror, ClassLoader.class, IDENTIFYING_FIELDS.get(i), description.values()[i]);
    }
    Jdk.set(mirror, ClassLoader.class, "unnamedModule", createUnnamedModule(mirror));
    if (description.setsAssertions()) {
      Jdk.set(mirror, ClassLoader.class, ASSERTIONS, Map.of());
    }
    Jdk.set(mirror, ClassLoader.class, Names.LINK, description.link());
    return mirror;
  }

  /**
   * The JVM itself may lock a custom loader while it loads a class, and would deadlock with a
   * second lock for it. It never locks the JDK's built-in ones, which are parallel capable.
   */
  static boolean decideOnMonitor(ClassLoader loader) {
    if (isOfJdk(loader)) {
      return true;
    }
    // Ending the job would be too much. Generators such as cglib lock a loader around a definition,
    // which the owner makes atomic anyway.
    if (Job.isActive() && !Namespace.of(loader).owner().isHere()) {
      String name = loader.getClass().getName();
      Job.warnOnce(
          "monitor of " + name,
          String.format(
              "rank %d locks a %s of rank %d, but the monitor of a class loader excludes only the"
                  + " threads of one JVM; if it guards your data, lock another object, or keep"
                  + " those threads together with --place",
              Job.rank(), name, Job.rankOf(Namespace.of(loader).owner())));
    }
    return false;
  }

  /** Returns false for a system loader that the application has replaced, as for any custom one. */
  static boolean isOfJdk(ClassLoader loader) {
    return ClassPool.isBuiltIn(loader) && Jdk.contains(loader.getClass().getModule());
  }

  public static boolean isMirror(ClassLoader loader) {
    return Job.isActive() && !Namespace.of(loader).owner().isHere() && !ClassPool.isBuiltIn(loader);
  }

  @Intercept(value = "java/lang/ClassLoader.loadClass(Ljava/lang/String;", when = "isMirror")
  public static Class<?> loadClass(ClassLoader mirror, String name) throws ClassNotFoundException {
    // Only the JDK may define these, so the owner need not be asked.
    if (name.startsWith("java.")) {
      return ClassLoader.getPlatformClassLoader().loadClass(name);
    }
    Class<?> type = Namespace.of(mirror).load(name);
    if (type == null) {
      throw new ClassNotFoundException(name);
    }
    return type;
  }

  @Intercept(value = "java/lang/ClassLoader.findLoadedClass(", when = "isMirror")
  public static Class<?> findLoadedClass(ClassLoader mirror, String name) {
    return Namespace.of(mirror).findLoaded(name);
  }

  @Bridge("java/lang/Module.<init>(Ljava/lang/ClassLoader;)")
  private static native Module createUnnamedModule(ClassLoader loader);
}
