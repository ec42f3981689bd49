package scifs.jvm.rewrite;

import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import org.objectweb.asm.ClassReader;

/** Resolves classes and members as one class loader would, but without loading anything. */
public abstract class Hierarchy {
  private static final Object MISSING = new Object();

  private final Map<String, Object> classes = new ConcurrentHashMap<>();

  protected Hierarchy() {}

  /** Returns a class file, or null if there is none. */
  protected abstract byte[] read(String name);

  /** Returns whether the JDK has the class's package. */
  protected abstract boolean isJdk(String name);

  /** Returns false if a call certainly needs no guard, which avoids reading its class. */
  protected abstract boolean mayBeGuarded(String owner, String method, String descriptor);

  /** Returns whether the classes are rewritten for the image. */
  protected boolean isImage() {
    return false;
  }

  /** Returns whether the code that defines a rewritten class also defines its {@link Companion}. */
  protected boolean definesCompanions() {
    return false;
  }

  /** Returns whether each JVM loads the library of a class's native methods. */
  protected boolean runsNativeCodeEverywhere(String name) {
    return false;
  }

  /** Returns true only if the class's initializer has completed in some JVM. */
  protected boolean isInitialized(String name) {
    return false;
  }

  /** Returns the hierarchy that reads a class on behalf of this one, or this one. */
  protected Hierarchy delegateFor(String name) {
    return this;
  }

  /**
   * Returns whether the class files that {@link #read} finds may differ from the classes that the
   * loader defines.
   */
  protected boolean mayGenerateClasses() {
    return false;
  }

  /** Loads a class that has no class file, which passes it to {@link #define}. */
  protected void load(String name) {}

  /** Copies what the hierarchy of a class's defining loader knows about it. */
  protected final void adopt(String name, Hierarchy defining) {
    defining.classes.remove(name, MISSING);
    ClassInfo info = defining.find(name);
    if (info != null) {
      classes.put(name, info);
    }
  }

  /** Returns a class, or null if it cannot be found. */
  public final ClassInfo find(String name) {
    Object found = classes.get(name);
    if (found == null && delegateFor(name) != this) {
      return delegateFor(name).find(name);
    }
    if (found == null) {
      byte[] bytes = name.startsWith("[") ? null : read(name);
      try {
        found =
            bytes == null
                ? MISSING
                : new ClassInfo(new ClassReader(bytes), isJdk(name), false, this);
      } catch (NoClassDefFoundError missingSuperclass) {
        found = MISSING;
      }
      classes.putIfAbsent(name, found);
    }
    return found instanceof ClassInfo info ? info : null;
  }

  final ClassInfo require(String name) {
    if (find(name) == null) {
      load(name);
    }
    ClassInfo info = find(name);
    if (info == null) {
      throw new NoClassDefFoundError(name);
    }
    return info;
  }

  ClassInfo define(ClassReader reader, boolean isHidden) {
    String name = reader.getClassName();
    boolean isGlue = isHidden && (isJdk(name) || Names.isGeneratedByJdk(name));
    String parent = reader.getSuperName();
    // The JVM is about to load the superclass anyway, and its real layout is the one that counts.
    if (mayGenerateClasses() && parent != null && !isJdk(parent)) {
      load(parent);
    }
    ClassInfo info = new ClassInfo(reader, isJdk(name), isGlue, this);
    if (!isHidden) {
      classes.put(info.name, info);
    }
    return info;
  }

  /** Follows the JVM's rules for field resolution. Returns null if that would fail. */
  final FieldInfo findField(ClassInfo owner, String name, String descriptor) {
    if (owner == null) {
      return null;
    }
    for (FieldInfo field : owner.fields) {
      if (field.name.equals(name) && field.type.getDescriptor().equals(descriptor)) {
        return field;
      }
    }
    for (String implemented : owner.interfaces) {
      // The JDK's static fields are never shared.
      FieldInfo field = isJdk(implemented) ? null : findField(find(implemented), name, descriptor);
      if (field != null) {
        return field;
      }
    }
    return findField(owner.superclass, name, descriptor);
  }

  final boolean isSubclass(String name, String ancestor) {
    if (name.equals(ancestor) || ancestor.equals(Names.OBJECT)) {
      return true;
    }
    for (ClassInfo info = find(name); info != null; info = info.superclass) {
      if (info.name.equals(ancestor)) {
        return true;
      }
    }
    return false;
  }

  /** Returns the closest common superclass, which is {@code Object} for interfaces. */
  final String commonSuperclass(String first, String second) {
    for (ClassInfo info = find(first); info != null; info = info.superclass) {
      if (isSubclass(second, info.name)) {
        return info.name;
      }
    }
    return Names.OBJECT;
  }
}
