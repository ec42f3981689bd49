package scifs.jvm;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.objectweb.asm.Opcodes.ACC_PUBLIC;
import static org.objectweb.asm.Opcodes.ACC_STATIC;

import java.io.IOException;
import java.lang.module.ModuleDescriptor.Exports;
import java.lang.module.ModuleFinder;
import java.lang.module.ModuleReference;
import java.net.URI;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Set;
import java.util.TreeSet;
import java.util.regex.Pattern;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import org.objectweb.asm.ClassReader;
import org.objectweb.asm.tree.ClassNode;
import org.objectweb.asm.tree.MethodNode;
import scifs.jvm.image.ImageParts;
import scifs.jvm.rewrite.Patch;

/** No public setter of the JDK changes the state of only one JVM without notice. */
class SettersTest {
  private static final Pattern SETTER =
      Pattern.compile("(set|add|insert|put|remove|clear|install|(de|un)?register)([A-Z].*)?");

  /** The manual says that user interfaces and diagnostics belong to one JVM. */
  private static final Pattern DOCUMENTED_PACKAGE =
      Pattern.compile("(java.awt|javax.swing|jdk.swing|com.sun.java.accessibility|jdk.jfr).*");

  private static final Set<String> NEED_NO_PATCH =
      Set.of(
          // These change at most their arguments, or files.
          "java/lang/Math",
          "java/lang/StrictMath",
          "java/lang/invoke/MethodHandles",
          "java/lang/reflect/AccessibleObject",
          "java/lang/reflect/Array",
          "java/net/URLConnection.setDefaultRequestProperty",
          "java/nio/file/Files",
          "java/util/Arrays",
          "java/util/Collections",
          "java/util/concurrent/locks/LockSupport",
          "jdk/incubator/foreign/MemoryAccess",
          "jdk/incubator/foreign/MemoryHandles",
          "jdk/incubator/vector/Float16",
          "jdk/incubator/vector/VectorMath",
          "jdk/net/Sockets",
          // These change an object that all JVMs have in common.
          "java/lang/System.clearProperty",
          "java/lang/System.setProperty",
          "java/sql/DriverManager.deregisterDriver",
          "java/sql/DriverManager.registerDriver",
          // Security managers are not supported.
          "java/lang/System.setSecurityManager");

  @Test
  void eachStaticSetterHasAPatchOrNeedsNone() throws IOException {
    List<Patch> patches = ImageParts.patches(ImageParts.agentClasses()).all();
    Set<String> unhandled = new TreeSet<>();
    for (ModuleReference module : ModuleFinder.ofSystem().findAll()) {
      for (Exports exported : module.descriptor().exports()) {
        if (!exported.isQualified() && !DOCUMENTED_PACKAGE.matcher(exported.source()).matches()) {
          for (Path file : classFiles(module.descriptor().name(), exported.source())) {
            addUnhandled(file, patches, unhandled);
          }
        }
      }
    }
    assertEquals(Set.of(), unhandled);
  }

  private static List<Path> classFiles(String module, String packageName) throws IOException {
    Path directory = Path.of(URI.create("jrt:/" + module + "/" + packageName.replace('.', '/')));
    try (Stream<Path> files = Files.list(directory)) {
      return files.filter(file -> file.toString().endsWith(".class")).toList();
    }
  }

  private static void addUnhandled(Path file, List<Patch> patches, Set<String> unhandled)
      throws IOException {
    ClassNode type = new ClassNode();
    new ClassReader(Files.readAllBytes(file)).accept(type, ClassReader.SKIP_CODE);
    if ((type.access & ACC_PUBLIC) == 0 || NEED_NO_PATCH.contains(type.name)) {
      return;
    }
    for (MethodNode method : type.methods) {
      String name = type.name + "." + method.name;
      boolean isSetter =
          (method.access & (ACC_PUBLIC | ACC_STATIC)) == (ACC_PUBLIC | ACC_STATIC)
              && SETTER.matcher(method.name).matches();
      if (isSetter && !NEED_NO_PATCH.contains(name) && !isPatched(type, method, patches)) {
        unhandled.add(name);
      }
    }
  }

  private static boolean isPatched(ClassNode type, MethodNode method, List<Patch> patches) {
    return patches.stream()
        .anyMatch(patch ->
            patch.owner.equals(type.name)
                && patch.name.equals(method.name)
                && method.desc.startsWith(patch.descriptorPrefix));
  }
}
