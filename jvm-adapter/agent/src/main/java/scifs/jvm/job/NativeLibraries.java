package scifs.jvm.job;

import java.io.File;
import java.io.IOException;
import java.net.JarURLConnection;
import java.net.URISyntaxException;
import java.net.URL;
import java.util.Collections;
import java.util.Enumeration;
import java.util.jar.JarFile;
import java.util.zip.ZipEntry;
import java.util.zip.ZipFile;

/** Tells whether the application may call native code that runs only on rank 0. */
public final class NativeLibraries {
  private static volatile boolean hasLoaded;

  /** Null until the jars have been searched. Two threads may both do that. */
  private static volatile Boolean hasBundled;

  private NativeLibraries() {}

  public static void beforeLoading() {
    hasLoaded = true;
  }

  /** Only rank 0 may call this. Many libraries are not loaded until a worker first needs them. */
  static boolean mayBeUsed() {
    if (!hasLoaded && hasBundled == null) {
      hasBundled = searchJars();
    }
    return hasLoaded || hasBundled;
  }

  /** Asking the loader for the manifests also finds modules, and the jars that other jars name. */
  private static boolean searchJars() {
    try {
      for (URL url : Collections.list(ClassLoader.getSystemResources(JarFile.MANIFEST_NAME))) {
        if (url.openConnection() instanceof JarURLConnection jar
            && hasLibrary(new File(jar.getJarFileURL().toURI()))) {
          return true;
        }
      }
    } catch (IOException | URISyntaxException | IllegalArgumentException e) {
      // The answer only affects where threads start, and the loader reports a broken jar itself.
    }
    return false;
  }

  private static boolean hasLibrary(File jar) throws IOException {
    try (ZipFile zip = new ZipFile(jar)) {
      for (Enumeration<? extends ZipEntry> entries = zip.entries(); entries.hasMoreElements(); ) {
        if (entries.nextElement().getName().endsWith(".so")) {
          return true;
        }
      }
      return false;
    }
  }
}
