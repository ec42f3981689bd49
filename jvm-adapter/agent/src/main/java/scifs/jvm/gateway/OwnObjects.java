package scifs.jvm.gateway;

import java.util.HashSet;
import java.util.Set;
import scifs.jvm.job.Job;
import scifs.jvm.runtime.Native;
import scifs.jvm.runtime.object.Jdk;
import scifs.jvm.runtime.type.Customization;

/**
 * Warns when a JVM shares an object of which plain Java has only one, while each JVM of a job has
 * its own. A symbol would make them equal, but would hide that their states differ.
 */
final class OwnObjects extends Customization {
  private static final String SSL_CONTEXT = "javax.net.ssl.SSLContext";

  /** These are names, because most programs never load the types. */
  private static final Set<String> TYPES =
      Set.of(
          "com.sun.jmx.mbeanserver.JmxMBeanServer",
          "java.lang.ModuleLayer",
          "java.lang.management.PlatformManagedObject",
          SSL_CONTEXT,
          "sun.net.spi.DefaultProxySelector");

  /** The heap's lock guards this. */
  private final Set<Class<?>> reported = new HashSet<>();

  OwnObjects() {
    super(Object.class);
  }

  @Override
  protected boolean appliesTo(Class<?> type) {
    return Jdk.contains(type.getModule()) && hasListedType(type);
  }

  private static boolean hasListedType(Class<?> type) {
    if (type == null) {
      return false;
    }
    for (Class<?> implemented : type.getInterfaces()) {
      if (hasListedType(implemented)) {
        return true;
      }
    }
    return TYPES.contains(type.getName()) || hasListedType(type.getSuperclass());
  }

  @Override
  public void beforePromotion(Object object) {
    if (Job.size() > 1 && !isCreatedByProgram(object) && reported.add(object.getClass())) {
      Native.warn(
          "scifs: rank "
              + Job.rank()
              + " shares its own "
              + object.getClass().getName()
              + ", which is not equal to that of another rank; if that matters, keep the threads"
              + " that use it there with --place");
    }
  }

  private static boolean isCreatedByProgram(Object object) {
    if (object.getClass().getName().equals(SSL_CONTEXT)) {
      return !"Default".equals(Jdk.get(object, object.getClass(), "protocol"));
    }
    return object instanceof ModuleLayer && object != ModuleLayer.boot();
  }
}
