package scifs.jvm.job;

import java.io.ByteArrayInputStream;
import java.io.IOException;
import java.io.InputStream;
import java.net.URL;
import java.net.URLConnection;
import java.util.Collections;
import java.util.Enumeration;
import java.util.List;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import scifs.jvm.patch.Bridge;
import scifs.jvm.patch.Intercept;
import scifs.jvm.patch.OnEntry;
import scifs.jvm.runtime.jdk.Loading;

/** Gives the other ranks the class path of rank 0. They never open their own. */
public final class ClassPath {
  private static final String LOADER = "jdk/internal/loader/BuiltinClassLoader.";

  /** Holds state, which this class must not have while the JVM starts. */
  private static final class Found {
    /** The URLs of the resources that rank 0 has found for this JVM. */
    static final Set<String> RESOURCES = ConcurrentHashMap.newKeySet();
  }

  private ClassPath() {}

  /** Of the JDK's own loaders, only that of the class path has the platform's as its parent. */
  public static boolean isRemote(ClassLoader loader) {
    return Job.rank() > 0 && loader.getParent() == ClassLoader.getPlatformClassLoader();
  }

  @Intercept(value = LOADER + "findClassOnClassPathOrNull", when = "isRemote")
  public static Class<?> findClass(ClassLoader loader, String name) {
    return Namespace.of(loader).load(name);
  }

  public static boolean isInRemoteModule(ClassLoader loader, Object module, String name) {
    return isRemote(loader) && Loading.isApplication(loader, name, false);
  }

  @Intercept(value = LOADER + "findClassInModuleOrNull", when = "isInRemoteModule")
  public static Class<?> findClassInModule(ClassLoader loader, Object module, String name) {
    return findClass(loader, name);
  }

  @Intercept(value = LOADER + "findResourceOnClassPath", when = "isRemote")
  public static URL findResource(ClassLoader loader, String name) {
    URL url = Job.first().call(() -> findResourceHere(loader, name));
    if (url != null) {
      Found.RESOURCES.add(url.toString());
    }
    return url;
  }

  @Intercept(value = LOADER + "findResourcesOnClassPath", when = "isRemote")
  public static Enumeration<URL> findResources(ClassLoader loader, String name) {
    List<URL> urls = Job.first().call(() -> Collections.list(findResourcesHere(loader, name)));
    for (URL url : urls) {
      Found.RESOURCES.add(url.toString());
    }
    return Collections.enumeration(urls);
  }

  public static boolean isRemoteResource(URLConnection connection) {
    return Job.rank() > 0 && Found.RESOURCES.contains(connection.getURL().toString());
  }

  /** Reads a resource in one call, instead of opening its jar through the gateway. */
  @Intercept(
      value = {
        "sun/net/www/protocol/file/FileURLConnection.getInputStream",
        "sun/net/www/protocol/jar/JarURLConnection.getInputStream"
      },
      when = "isRemoteResource")
  public static InputStream openResource(URLConnection connection) throws IOException {
    URL url = connection.getURL();
    return new ByteArrayInputStream(Job.first().call(() -> read(url)).clone());
  }

  private static byte[] read(URL url) throws IOException {
    try (InputStream in = url.openStream()) {
      return in.readAllBytes();
    }
  }

  /**
   * Applies {@code Add-Exports} and {@code Add-Opens} from the manifest, which only rank 0 reads.
   */
  @OnEntry("sun/launcher/LauncherHelper.addExportsOrOpens")
  public static void shareManifestEntry(String packages, boolean isOpen) {
    if (Job.rank() > 0) {
      return;
    }
    for (int rank = 1; rank < Job.size(); rank++) {
      Job.current()
          .nodes[rank]
          .call(() -> {
            addExportsOrOpens(packages, isOpen);
            return null;
          });
    }
  }

  /** The same for {@code Enable-Native-Access}. */
  @OnEntry({
    "java/lang/Module.implAddEnableNativeAccessAllUnnamed before 20",
    "java/lang/Module.implAddEnableNativeAccessToAllUnnamed since 20"
  })
  public static void shareNativeAccess() {
    for (int rank = 1; Job.rank() == 0 && rank < Job.size(); rank++) {
      Job.current()
          .nodes[rank]
          .call(() -> {
            enableNativeAccess();
            return null;
          });
    }
  }

  @Bridge({
    "java/lang/Module.implAddEnableNativeAccessAllUnnamed before 20",
    "java/lang/Module.implAddEnableNativeAccessToAllUnnamed since 20"
  })
  private static native void enableNativeAccess();

  /** An agent can start here before it has been added to the class path of rank 0. */
  @OnEntry(LOADER + "appendClassPath")
  public static void appendOnFirst(ClassLoader loader, String path) {
    if (isRemote(loader)) {
      Job.first()
          .call(() -> {
            appendHere(loader, path);
            return null;
          });
    }
  }

  @Bridge(LOADER + "appendClassPath")
  private static native void appendHere(ClassLoader loader, String path);

  @Bridge("sun/launcher/LauncherHelper.addExportsOrOpens")
  private static native void addExportsOrOpens(String packages, boolean isOpen);

  @Bridge(LOADER + "findResourceOnClassPath")
  private static native URL findResourceHere(ClassLoader loader, String name);

  @Bridge(LOADER + "findResourcesOnClassPath")
  private static native Enumeration<URL> findResourcesHere(ClassLoader loader, String name);
}
