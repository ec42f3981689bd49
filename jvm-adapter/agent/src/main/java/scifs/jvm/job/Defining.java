package scifs.jvm.job;

import java.nio.ByteBuffer;
import java.security.ProtectionDomain;
import jdk.internal.misc.Unsafe;
import scifs.jvm.patch.Redirect;
import scifs.jvm.runtime.barrier.ArrayCopies;
import scifs.jvm.runtime.jdk.Loading;

/**
 * Receives every class that is defined outside the boot loader's modules. The application's classes
 * belong to the job. Each JVM loads or generates those of the JDK for itself.
 */
public final class Defining {
  /** The flag of a hidden class in {@code ClassLoader.defineClass0}. */
  private static final int HIDDEN = 2;

  /** What the JDK passes as the location of a proxy class. */
  private static final String PROXY = "__dynamic_proxy__";

  private Defining() {}

  @Redirect("java/lang/ClassLoader.defineClass1")
  public static Class<?> defineClass(
      ClassLoader loader,
      String name,
      byte[] array,
      int offset,
      int length,
      ProtectionDomain domain,
      String location) {
    byte[] original = (byte[]) ArrayCopies.localCopy(array, offset, length);
    if (Job.isActive() && !PROXY.equals(location) && Loading.isApplication(loader, name, false)) {
      return Namespace.of(loader).define(name, original, domain, location);
    }
    byte[] bytes = Loading.rewrite(loader, name, original, location);
    return Namespace.defineClass(loader, name, bytes, 0, bytes.length, domain, location);
  }

  @Redirect("java/lang/ClassLoader.defineClass2")
  public static Class<?> defineFromBuffer(
      ClassLoader loader,
      String name,
      ByteBuffer buffer,
      int offset,
      int length,
      ProtectionDomain domain,
      String location) {
    byte[] bytes = new byte[length];
    buffer.get(offset, bytes);
    return defineClass(loader, name, bytes, 0, length, domain, location);
  }

  @Redirect("java/lang/ClassLoader.defineClass0")
  public static Class<?> defineThroughLookup(
      ClassLoader loader,
      Class<?> lookup,
      String name,
      byte[] array,
      int offset,
      int length,
      ProtectionDomain domain,
      boolean initialize,
      int flags,
      Object data) {
    byte[] original = (byte[]) ArrayCopies.localCopy(array, offset, length);
    boolean isHidden = (flags & HIDDEN) != 0;
    if (!Job.isActive() || !Loading.isApplication(loader, name, isHidden)) {
      byte[] bytes =
          isHidden
              ? Loading.rewriteHidden(loader, name, original)
              : Loading.rewrite(loader, name, original, null);
      return HiddenClasses.defineClass(
          loader, lookup, name, bytes, 0, bytes.length, domain, initialize, flags, data);
    }
    Class<?> type =
        isHidden
            ? HiddenClasses.define(lookup, name, original, flags, data)
            : Namespace.of(loader).define(name, original, domain, null);
    if (initialize) {
      Unsafe.getUnsafe().ensureClassInitialized(type);
    }
    return type;
  }
}
