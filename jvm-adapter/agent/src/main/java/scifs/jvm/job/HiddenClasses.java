package scifs.jvm.job;

import java.security.ProtectionDomain;
import scifs.jvm.patch.Bridge;
import scifs.jvm.runtime.jdk.Loading;
import scifs.jvm.runtime.mirror.Promotion;
import scifs.jvm.runtime.type.Shape;

/**
 * The hidden classes that the application defines. They are in no loader's namespace, so other JVMs
 * get their copies from the JVM that defined them.
 */
final class HiddenClasses {
  private record Origin(Class<?> host, Definition definition, int flags, Object data) {}

  /** Holds state, which this class must not have while the JVM starts. */
  private static final class Known {
    static final Registry<Class<?>> CLASSES = new Registry<>();
  }

  private HiddenClasses() {}

  /** Defines a class without initializing it. */
  static Class<?> define(Class<?> host, String name, byte[] original, int flags, Object data) {
    byte[] bytes = Loading.rewriteHidden(host.getClassLoader(), name, original);
    // The data is like the value of a static field. It could be in use when another JVM asks.
    Promotion.share(data);
    return define(new Origin(host, Definition.of(name, original, bytes, null), flags, data), bytes);
  }

  private static Class<?> define(Origin origin, byte[] bytes) {
    Class<?> host = origin.host();
    Class<?> type =
        defineClass(
            host.getClassLoader(),
            host,
            origin.definition().name(),
            bytes,
            0,
            bytes.length,
            host.getProtectionDomain(),
            false,
            origin.flags(),
            origin.data());
    Shape.of(type).origin = origin;
    return type;
  }

  private static Origin originOf(Class<?> type) {
    return (Origin) Shape.of(type).origin;
  }

  static ClassRecord recordOf(Class<?> type) {
    return originOf(type).definition().record();
  }

  static String idOf(Class<?> type) {
    return originOf(type) == null ? null : Known.CLASSES.idOf(type);
  }

  static Class<?> find(String id) {
    Class<?> known = Known.CLASSES.find(id);
    if (known != null) {
      return known;
    }
    Origin origin = Registry.ownerOf(id).call(() -> originOf(Known.CLASSES.find(id)));
    return Known.CLASSES.add(id, define(origin, origin.definition().localBytes()));
  }

  @Bridge("java/lang/ClassLoader.defineClass0")
  static native Class<?> defineClass(
      ClassLoader loader,
      Class<?> lookup,
      String name,
      byte[] bytes,
      int offset,
      int length,
      ProtectionDomain domain,
      boolean initialize,
      int flags,
      Object data);
}
