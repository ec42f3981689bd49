package scifs.jvm.rewrite;

import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.ByteArrayOutputStream;
import java.io.OutputStream;
import java.net.URI;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import javax.tools.FileObject;
import javax.tools.ForwardingJavaFileManager;
import javax.tools.JavaCompiler;
import javax.tools.JavaFileManager;
import javax.tools.JavaFileObject;
import javax.tools.SimpleJavaFileObject;
import javax.tools.ToolProvider;
import org.objectweb.asm.tree.AbstractInsnNode;
import org.objectweb.asm.tree.ClassNode;
import org.objectweb.asm.tree.FieldNode;
import org.objectweb.asm.tree.MethodInsnNode;
import org.objectweb.asm.tree.MethodNode;
import scifs.jvm.image.ImageParts;

/** A few classes for a test to rewrite, with the agent's patches and any that they declare. */
final class Program extends Hierarchy {
  private static final JavaCompiler COMPILER = ToolProvider.getSystemJavaCompiler();
  private static final JavaFileManager FILES = COMPILER.getStandardFileManager(null, null, null);
  private static final List<ClassNode> AGENT = ImageParts.agentClasses();

  private final Map<String, byte[]> classes;
  private final Patches patches;

  /** Takes class files by their internal names. */
  Program(Map<String, byte[]> classes) {
    this.classes = classes;
    List<ClassNode> hooks = new ArrayList<>(AGENT);
    for (byte[] bytes : classes.values()) {
      hooks.add(ImageParts.parse(bytes));
    }
    patches = ImageParts.patches(hooks);
  }

  /** Compiles a source file that has no public class. */
  static Program compile(String source) {
    Map<String, byte[]> classes = new HashMap<>();
    JavaFileObject input =
        new SimpleJavaFileObject(URI.create("memory:/Source.java"), JavaFileObject.Kind.SOURCE) {
          @Override
          public CharSequence getCharContent(boolean ignoresErrors) {
            return source;
          }
        };
    JavaFileManager output =
        new ForwardingJavaFileManager<>(FILES) {
          @Override
          public JavaFileObject getJavaFileForOutput(
              Location location, String name, JavaFileObject.Kind kind, FileObject sibling) {
            return new ClassFile(name, classes);
          }
        };
    List<String> options = List.of("-proc:none", "-cp", ImageParts.agentDirectory().toString());
    assertTrue(COMPILER.getTask(null, output, null, options, null, List.of(input)).call());
    return new Program(classes);
  }

  /** Puts what the compiler writes into a map. */
  private static final class ClassFile extends SimpleJavaFileObject {
    private final String name;
    private final Map<String, byte[]> classes;

    ClassFile(String name, Map<String, byte[]> classes) {
      super(URI.create("memory:/" + name + ".class"), Kind.CLASS);
      this.name = name;
      this.classes = classes;
    }

    @Override
    public OutputStream openOutputStream() {
      return new ByteArrayOutputStream() {
        @Override
        public void close() {
          classes.put(name, toByteArray());
        }
      };
    }
  }

  boolean contains(String name) {
    return classes.containsKey(name);
  }

  Patches patches() {
    return patches;
  }

  /** Rewrites a class of the program or of the JDK. */
  byte[] rewrite(String name) {
    return ClassRewriter.rewrite(read(name), false, this, patches);
  }

  ClassNode rewritten(String name) {
    return ImageParts.parse(rewrite(name));
  }

  /** Returns the names of the methods that all overloads of a rewritten method call, in order. */
  List<String> calls(String owner, String methodName) {
    List<String> names = new ArrayList<>();
    for (MethodNode method : rewritten(owner).methods) {
      if (!method.name.equals(methodName)) {
        continue;
      }
      for (AbstractInsnNode instruction : method.instructions) {
        if (instruction instanceof MethodInsnNode call) {
          names.add(call.name);
        }
      }
    }
    return names;
  }

  /** Returns the value of a constant in a rewritten class, or null. */
  Object constant(String owner, String name) {
    for (FieldNode field : rewritten(owner).fields) {
      if (field.name.equals(name)) {
        return field.value;
      }
    }
    return null;
  }

  @Override
  protected byte[] read(String name) {
    return contains(name) ? classes.get(name) : ImageParts.read(name);
  }

  @Override
  protected boolean isJdk(String name) {
    return name.startsWith("java/") || name.startsWith("jdk/") || name.startsWith("sun/");
  }

  @Override
  protected boolean mayBeGuarded(String owner, String method, String descriptor) {
    return true;
  }
}
