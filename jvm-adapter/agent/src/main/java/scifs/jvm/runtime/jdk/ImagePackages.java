package scifs.jvm.runtime.jdk;

import java.util.ArrayList;
import java.util.List;
import java.util.jar.JarEntry;
import java.util.jar.JarFile;
import java.util.stream.Stream;
import jdk.internal.misc.VM;
import scifs.jvm.patch.Intercept;

/**
 * Shortens the start of a JVM. The module system lists the image to find the packages that it adds
 * to {@code java.base}, which takes the interpreter a fifth of a second.
 */
public final class ImagePackages {
  /** The level of {@code VM.initLevel} that the module system reaches when it is ready. */
  private static final int MODULE_SYSTEM_READY = 2;

  private ImagePackages() {}

  /** Returns one file from each of the adapter's packages. The image builder supplies the code. */
  private static native String addedPackageSamples();

  public static boolean isSearchedForPackages(JarFile jar) {
    return VM.initLevel() < MODULE_SYSTEM_READY && jar.getEntry("scifs/jvm/job/Job.class") != null;
  }

  @Intercept(value = "java/util/jar/JarFile.stream", when = "isSearchedForPackages")
  public static Stream<JarEntry> samples() {
    List<JarEntry> entries = new ArrayList<>();
    for (String name : addedPackageSamples().split(" ")) {
      entries.add(new JarEntry(name));
    }
    return entries.stream();
  }
}
