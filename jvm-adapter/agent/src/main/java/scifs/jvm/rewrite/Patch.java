package scifs.jvm.rewrite;

import static org.objectweb.asm.Opcodes.ACC_PRIVATE;
import static org.objectweb.asm.Opcodes.ACC_STATIC;

import java.util.List;
import org.objectweb.asm.ClassReader;
import org.objectweb.asm.tree.ClassNode;
import org.objectweb.asm.tree.MethodNode;

/** One target of an annotation from {@code scifs.jvm.patch}, and the method that it is on. */
public final class Patch {
  /** In place of a name, this matches the instance methods that are not private. */
  private static final String ALL_METHODS = "*";

  public final String kind;
  public final String owner;
  public final String name;
  public final String descriptorPrefix;
  public final String hookOwner;
  public final String hookName;
  public final String hookDescriptor;

  /** The name and descriptor of an interception's predicate, {@code true} for a flag, or empty. */
  public final String option;

  /** The running JDK must have the target. */
  public final boolean isRequired;

  /** The classes of the JDK in which a redirection applies although it is for the application. */
  private final List<String> alsoIn;

  /** The top-level classes to which a redirection is restricted, or none if it is not. */
  final List<String> onlyIn;

  /** Set when the target has been found. */
  public volatile boolean isApplied;

  /** Parses the fields in the order of their declaration, separated by spaces. */
  Patch(String line) {
    String[] words = line.split(" ", -1);
    kind = words[0];
    owner = words[1];
    name = words[2];
    descriptorPrefix = words[3];
    hookOwner = words[4];
    hookName = words[5];
    hookDescriptor = words[6];
    option = words[7];
    isRequired = Boolean.parseBoolean(words[8]);
    alsoIn = List.of(words[9].split(","));
    onlyIn = words[10].isEmpty() ? List.of() : List.of(words[10].split(","));
  }

  boolean redirectsCallsIn(ClassInfo caller) {
    if (!onlyIn.isEmpty()) {
      int nested = caller.name.indexOf('$');
      return onlyIn.contains(nested < 0 ? caller.name : caller.name.substring(0, nested));
    }
    boolean isForApplication = option.equals("true");
    return !caller.name.equals(hookOwner)
        && (!isForApplication || !caller.isJdk || alsoIn.contains(caller.name));
  }

  /** Returns whether a class file declares the method whose calls this patch redirects. */
  public boolean redirectsMethodOf(byte[] classFile) {
    ClassNode node = new ClassNode();
    new ClassReader(classFile).accept(node, ClassReader.SKIP_CODE);
    for (MethodNode method : node.methods) {
      if (method.name.equals(name) && hasTypesOf(method.desc, (method.access & ACC_STATIC) != 0)) {
        return true;
      }
    }
    return false;
  }

  /** Returns whether the hook takes exactly the receiver and the arguments of a method. */
  boolean hasTypesOf(String descriptor, boolean isStatic) {
    return hookDescriptor.equals(isStatic ? descriptor : Code.withReceiver(owner, descriptor));
  }

  boolean matches(int access, String method, String descriptor) {
    if (name.equals(ALL_METHODS)) {
      return !method.startsWith("<") && (access & (ACC_STATIC | ACC_PRIVATE)) == 0;
    }
    return name.equals(method) && descriptor.startsWith(descriptorPrefix);
  }
}
