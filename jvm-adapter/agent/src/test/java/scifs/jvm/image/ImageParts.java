package scifs.jvm.image;

import java.io.IOException;
import java.io.InputStream;
import java.io.UncheckedIOException;
import java.net.URISyntaxException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Collection;
import java.util.List;
import java.util.Set;
import java.util.stream.Stream;
import org.objectweb.asm.ClassReader;
import org.objectweb.asm.tree.ClassNode;
import scifs.jvm.rewrite.Names;
import scifs.jvm.rewrite.Patches;

/** Gives tests the inputs and the generated parts of an image, without building one. */
public final class ImageParts {
  private ImageParts() {}

  /** Returns the directory of the agent's own class files. */
  public static Path agentDirectory() {
    try {
      return Path.of(Names.class.getProtectionDomain().getCodeSource().getLocation().toURI());
    } catch (URISyntaxException e) {
      throw new IllegalStateException(e);
    }
  }

  /** Returns a class file of the JDK or the class path, or null. */
  public static byte[] read(String name) {
    try (InputStream in = ClassLoader.getSystemResourceAsStream(name + ".class")) {
      return in == null ? null : in.readAllBytes();
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
  }

  public static ClassNode parse(byte[] bytes) {
    ClassNode node = new ClassNode();
    new ClassReader(bytes).accept(node, 0);
    return node;
  }

  public static List<ClassNode> agentClasses() {
    List<ClassNode> classes = new ArrayList<>();
    try (Stream<Path> files = Files.walk(agentDirectory())) {
      for (Path file : files.filter(path -> path.toString().endsWith(".class")).toList()) {
        classes.add(parse(Files.readAllBytes(file)));
      }
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
    return classes;
  }

  public static Patches patches(Collection<ClassNode> hooks) {
    return new Patches(PatchTable.of(hooks));
  }

  public static Set<String> missingTargets(Patches patches) {
    return TargetCheck.missingTargets(patches);
  }

  public static ClassNode raw() {
    return RawMemory.subclassOfUnsafe();
  }

  public static ClassNode sharedUnsafe() {
    return UnsafeWrapper.generateAll(parse(read(Names.UNSAFE)));
  }
}
