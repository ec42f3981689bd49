package scifs.jvm.job;

import java.security.CodeSource;
import java.security.ProtectionDomain;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import jdk.internal.access.SharedSecrets;
import scifs.jvm.patch.Bridge;
import scifs.jvm.rewrite.Companion;
import scifs.jvm.runtime.barrier.ArrayCopies;
import scifs.jvm.runtime.jdk.Loading;
import scifs.jvm.runtime.monitor.Progress;
import scifs.jvm.runtime.monitor.ThreadContext;
import scifs.jvm.runtime.object.Jdk;
import scifs.jvm.runtime.type.ClassPool;

/**
 * The classes of one loader in this JVM. A namespace is never shared.
 *
 * <p>Each class is first rewritten and defined in the JVM that owns its loader, which so decides
 * what a name means. The other JVMs define a copy when they need one.
 */
final class Namespace {
  /** The package is null in a named module, whose descriptor defines it. */
  private record Copy(Definition definition, Package definedPackage, List<Grant> grants) {}

  /** The answer is a copy, a class of another loader, or null. */
  private record Reply(Object answer, List<Copy> neighbours) {}

  private final ClassLoader loader;
  private final Node owner;
  private final Map<String, Definition> definitions = new ConcurrentHashMap<>();
  private final Map<CodeSource, ProtectionDomain> domains = new IdentityHashMap<>();

  private final LoadOrder order = new LoadOrder();

  /** The copies that the owner has sent in advance, by name. */
  private final Map<String, Copy> prefetched = new ConcurrentHashMap<>();

  private Namespace(ClassLoader loader, Node owner) {
    this.loader = loader;
    this.owner = owner;
  }

  static Namespace of(ClassLoader loader) {
    Namespace known = (Namespace) valuesOf(loader).get(Namespace.class);
    if (known != null) {
      return known;
    }
    return attach(loader, ClassPool.isBuiltIn(loader) ? Job.first() : Job.here());
  }

  static Namespace attach(ClassLoader loader, Node owner) {
    Map<Object, Object> values = valuesOf(loader);
    values.putIfAbsent(Namespace.class, new Namespace(loader, owner));
    return (Namespace) values.get(Namespace.class);
  }

  /** Returns the JDK's map for data that lives as long as a loader. */
  @SuppressWarnings("unchecked")
  private static Map<Object, Object> valuesOf(ClassLoader loader) {
    return (Map<Object, Object>)
        SharedSecrets.getJavaLangAccess().createOrGetClassLoaderValueMap(loader);
  }

  Node owner() {
    return owner;
  }

  /** Returns null unless this JVM has defined the class. */
  Definition definition(String name) {
    return definitions.get(name);
  }

  /** Defines a new class in the job. The expected name may be null. */
  Class<?> define(String expected, byte[] original, ProtectionDomain domain, String location) {
    if (!owner.isHere()) {
      return defineInOwner(expected, original, domain == null ? null : domain.getCodeSource());
    }
    byte[] bytes = Loading.rewrite(loader, expected, original, location);
    String name = Loading.nameOf(bytes);
    Definition definition = Definition.of(name, original, bytes, domain);
    // Another thread can initialize the class before the JVM has returned it to this one.
    definitions.putIfAbsent(name, definition);
    boolean isDefined = false;
    try {
      Class<?> type = defineRewritten(expected, bytes, domain, location);
      isDefined = true;
      definitions.put(name, definition);
      if (Job.size() > 1) {
        order.add(type);
      }
      return type;
    } finally {
      if (!isDefined && findLoadedClass(loader, name) == null) {
        definitions.remove(name);
      }
    }
  }

  private Class<?> defineInOwner(String expected, byte[] original, CodeSource source) {
    ClassLoader target = loader;
    boolean isNew = definition(Loading.nameOf(original)) == null;
    return accept(callOwner(() -> of(target).defineForOther(expected, original, source, isNew)));
  }

  /** The JDK's own loaders run no code of the application, and so need no proxy. */
  private <T> T callOwner(Node.Task<T> task) {
    return Loaders.isOfJdk(loader) ? owner.callWithMonitors(task) : owner.forward(task);
  }

  private Object defineForOther(String expected, byte[] shared, CodeSource source, boolean isNew) {
    byte[] original = (byte[]) ArrayCopies.localCopy(shared, 0, shared.length);
    try {
      return offer(define(expected, original, domainOf(source), locationOf(source)));
    } catch (LinkageError e) {
      // A loader's locks exclude only the threads of one JVM, so two JVMs can both find a class
      // missing and define it.
      String name = Loading.nameOf(original);
      Definition existing = definition(name);
      if (isNew && existing != null && existing.checksum() == Arrays.hashCode(original)) {
        return offer(findLoadedClass(loader, name));
      }
      throw e;
    }
  }

  /** Loads a class through the owner, and returns null if that does not find it. */
  Class<?> load(String name) {
    return find(name, true);
  }

  /** Returns a class that the owner has loaded already, or null. */
  Class<?> findLoaded(String name) {
    return find(name, false);
  }

  private Class<?> find(String name, boolean mayLoad) {
    Class<?> loaded = findLoadedClass(loader, name);
    if (loaded != null || owner.isHere()) {
      return loaded;
    }
    Copy known = prefetched.get(name);
    if (known != null) {
      return accept(known);
    }
    ClassLoader target = loader;
    int rank = Job.rank();
    Reply reply;
    Progress progress = ThreadContext.beginStall();
    try {
      reply = callOwner(() -> of(target).findForOther(name, mayLoad, rank));
    } finally {
      progress.endStall();
    }
    for (Copy copy : reply.neighbours()) {
      prefetched.put(copy.definition().name(), copy);
    }
    return accept(reply.answer());
  }

  private Reply findForOther(String name, boolean mayLoad, int rank) {
    Class<?> type;
    try {
      // Unlike loadClass, forName makes the JVM remember the answer, so all JVMs get the same one.
      type = mayLoad ? Class.forName(name, false, loader) : findLoadedClass(loader, name);
    } catch (ClassNotFoundException e) {
      type = null;
    }
    List<Copy> neighbours = new ArrayList<>();
    for (Class<?> neighbour : order.takeNeighbours(type, rank)) {
      neighbours.add((Copy) offer(neighbour));
    }
    return new Reply(offer(type), neighbours);
  }

  Class<?> findDefined(String name) throws ClassNotFoundException {
    Class<?> type = findLoaded(name);
    if (type == null) {
      throw new ClassNotFoundException(name);
    }
    return type;
  }

  /**
   * Returns a copy of one of this loader's classes, which saves a second call, or else the class.
   */
  private Object offer(Class<?> type) {
    boolean isOwn = type != null && type.getClassLoader() == loader;
    Definition definition = isOwn ? definition(type.getName()) : null;
    if (definition == null) {
      return type;
    }
    Module module = type.getModule();
    return new Copy(definition, module.isNamed() ? null : type.getPackage(), Grant.to(module));
  }

  private Class<?> accept(Object offered) {
    if (!(offered instanceof Copy copy)) {
      return (Class<?>) offered;
    }
    Definition definition = copy.definition();
    String name = definition.name();
    definitions.putIfAbsent(name, definition);
    if (copy.definedPackage() != null) {
      packages().putIfAbsent(copy.definedPackage().getName(), copy.definedPackage());
    } else {
      warnIfOfCustomLayer(name);
    }
    for (Grant grant : copy.grants()) {
      grant.repeatFor(loader.getUnnamedModule());
    }
    byte[] bytes = definition.localBytes();
    CodeSource source = definition.source();
    try {
      return defineRewritten(name, bytes, domainOf(source), locationOf(source));
    } catch (LinkageError e) {
      // Another thread may have been faster.
      Class<?> loaded = findLoadedClass(loader, name);
      if (loaded == null) {
        throw e;
      }
      return loaded;
    }
  }

  /**
   * Precedes the definition of a class whose original is in a named module. Ending the job would be
   * too much, because script engines and hosts of plugins rarely depend on what differs.
   */
  private void warnIfOfCustomLayer(String name) {
    // Only java.base creates loaders for the program's layers. That of XSLT needs just its grants.
    Module creator = loader.getClass().getModule();
    boolean isInternal = Jdk.contains(creator) && creator != Object.class.getModule();
    if (!isInternal && !ClassPool.isBuiltIn(loader)) {
      Job.warnOnce(
          "custom layers",
          String.format(
              "rank %d has %s of a custom ModuleLayer in an unnamed module, so getModule, access"
                  + " checks and ServiceLoader differ there; keep the threads that depend on them on"
                  + " rank %d with --place",
              Job.rank(), name, Job.rankOf(owner)));
    }
  }

  private Class<?> defineRewritten(
      String name, byte[] bytes, ProtectionDomain domain, String location) {
    int length = Companion.startIn(bytes);
    // The companion comes first, because other threads can use the class as soon as it is defined.
    if (length < bytes.length) {
      defineCompanion(Companion.extract(bytes), domain, location);
    }
    return defineClass(loader, name, bytes, 0, length, domain, location);
  }

  private void defineCompanion(byte[] bytes, ProtectionDomain domain, String location) {
    try {
      defineClass(loader, null, bytes, 0, bytes.length, domain, location);
    } catch (LinkageError e) {
      // Another thread or an earlier attempt may have defined it.
      if (findLoadedClass(loader, Loading.nameOf(bytes)) == null) {
        throw e;
      }
    }
  }

  @SuppressWarnings("unchecked")
  private Map<String, Object> packages() {
    return (Map<String, Object>) Jdk.get(loader, ClassLoader.class, "packages");
  }

  private synchronized ProtectionDomain domainOf(CodeSource source) {
    if (source != null && !domains.containsKey(source)) {
      domains.put(source, new ProtectionDomain(source, null, loader, null));
    }
    return domains.get(source);
  }

  private static String locationOf(CodeSource source) {
    return source == null || source.getLocation() == null ? null : source.getLocation().toString();
  }

  @Bridge("java/lang/ClassLoader.findLoadedClass0")
  private static native Class<?> findLoadedClass(ClassLoader loader, String name);

  @Bridge("java/lang/ClassLoader.defineClass1")
  static native Class<?> defineClass(
      ClassLoader loader,
      String name,
      byte[] bytes,
      int offset,
      int length,
      ProtectionDomain domain,
      String location);
}
