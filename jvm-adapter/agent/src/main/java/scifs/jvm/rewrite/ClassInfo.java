package scifs.jvm.rewrite;

import static org.objectweb.asm.Opcodes.*;
import static org.objectweb.asm.Opcodes.ACC_STATIC;

import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import org.objectweb.asm.AnnotationVisitor;
import org.objectweb.asm.ClassReader;
import org.objectweb.asm.ClassVisitor;
import org.objectweb.asm.FieldVisitor;
import org.objectweb.asm.MethodVisitor;
import org.objectweb.asm.Type;

/**
 * What the rewriter needs to know about a class. It is the same whether it is read from the
 * original class file or from the rewritten one.
 */
public final class ClassInfo {
  static final String INTRINSIC = "Ljdk/internal/vm/annotation/IntrinsicCandidate;";

  private static final long FNV_PRIME = 0x100000001b3L;

  /** The static methods of {@code Thread} that have a redirection. */
  private static final Set<String> STATICS_OF_THREAD =
      Set.of("holdsLock", "onSpinWait", "sleep", "yield");

  final boolean isJdk;

  /** The JDK has generated this hidden class, for example for a lambda or a method handle. */
  final boolean isGlue;

  final List<FieldInfo> fields = new ArrayList<>();

  /** The names and descriptors of the methods that bypass the barriers; see {@link Guards}. */
  final Set<String> guarded = new HashSet<>();

  /** The names and descriptors of the static methods that may hide one of {@code Thread}. */
  private final List<String> hidingMethods = new ArrayList<>();

  final String name;
  final String[] interfaces;
  final boolean isInterface;

  /** Null for {@code Object}. */
  final ClassInfo superclass;

  /** Instances have an address field. */
  final boolean isSharedObject;

  final boolean isBound;
  final boolean isLockFree;

  /** This class or a superclass has the field {@link Names#LINK}. */
  private final boolean hasLink;

  /** The class is initialized once per job, and its static fields are in the shared heap. */
  final boolean hasSharedStatics;

  private final int instanceBytes;
  private final int staticBytes;
  private volatile long fingerprint;

  /** The names and descriptors of the static native methods that take or return a long. */
  private final Set<String> pointerFunctions = new HashSet<>();

  private boolean hasInitializer;
  private boolean hasNativeMethods;
  private boolean hasNativeInstanceMethods;

  ClassInfo(ClassReader reader, boolean isJdk, boolean isGlue, Hierarchy hierarchy) {
    this.isGlue = isGlue;
    this.isJdk = isJdk;
    name = reader.getClassName();
    isLockFree = Policy.isLockFree(name);
    interfaces = reader.getInterfaces();
    isInterface = (reader.getAccess() & ACC_INTERFACE) != 0;
    reader.accept(new Members(), ClassReader.SKIP_CODE | ClassReader.SKIP_DEBUG);
    String superName = reader.getSuperName();
    boolean isRoot =
        superName == null
            || superName.equals(Names.OBJECT)
            || superName.equals(Names.SHARED_OBJECT);
    boolean isOpaque = isGlue && !Policy.isLambda(name);
    superclass = isRoot || isOpaque ? null : hierarchy.require(superName);
    isSharedObject =
        superclass != null
            ? superclass.isSharedObject
            : superName != null && !isInterface && !isOpaque && !Policy.keepsSuperclass(name);
    isBound =
        !isSharedObject
            || Policy.isBound(name, isJdk && hasNativeInstanceMethods)
            || superclass != null && superclass.isBound && Policy.bindsSubclasses(superclass.name);
    boolean inheritsLink = superclass != null && superclass.hasLink;
    hasLink = inheritsLink || isSharedObject && (isBound || !isJdk && mayHaveNativeState());
    // The static fields of such a class describe the state of one JVM's copy of the library.
    boolean hasOwnLibrary = hasNativeMethods && !isJdk && hierarchy.runsNativeCodeEverywhere(name);
    boolean isInitializedLocally = hasOwnLibrary || "java/lang/reflect/Proxy".equals(superName);
    hasSharedStatics = !isJdk && !isGlue && !isInitializedLocally;
    for (FieldInfo field : fields) {
      if (!field.isStatic()) {
        field.mode = isBound ? FieldInfo.Mode.LOCAL : Policy.modeOf(name, field.name);
      } else if (hasSharedStatics && !(field.isConstant && field.isFinal())) {
        field.mode = FieldInfo.Mode.SHARED;
      }
    }
    if (hasLink && !inheritsLink) {
      inject(Names.LINK);
    }
    if (Policy.injectedField(name) != null) {
      inject(Policy.injectedField(name));
    }
    instanceBytes =
        place(false, superclass == null ? Names.HEADER_BYTES : superclass.instanceBytes);
    staticBytes = place(true, Names.HEADER_BYTES);
  }

  private void inject(String fieldName) {
    FieldInfo field = new FieldInfo(this, 0, fieldName, "Ljava/lang/Object;", false);
    field.mode = FieldInfo.Mode.COPIED;
    fields.add(field);
  }

  private static boolean passesLong(String descriptor) {
    return Type.getReturnType(descriptor) == Type.LONG_TYPE
        || Arrays.asList(Type.getArgumentTypes(descriptor)).contains(Type.LONG_TYPE);
  }

  private boolean mayHaveNativeState() {
    boolean hasLong = false;
    for (FieldInfo field : fields) {
      hasLong |= !field.isStatic() && field.type == Type.LONG_TYPE;
    }
    return hasNativeInstanceMethods || hasLong && !pointerFunctions.isEmpty();
  }

  /** Returns whether a static method may get or create a pointer to an instance's native state. */
  boolean isPointerFunction(String method, String descriptor) {
    return hasLink && pointerFunctions.contains(method + descriptor);
  }

  /** Returns whether the methods and fields that this class declares follow an object's link. */
  boolean isForwarded() {
    return isBound && isSharedObject && !Policy.hasStateInMirrors(name);
  }

  /** Assigns offsets, largest fields first, and returns the end. */
  private int place(boolean statics, int start) {
    int end = start;
    for (int bytes = 8; bytes > 0; bytes /= 2) {
      for (FieldInfo field : fields) {
        if (isInLayout(field, statics) && field.bytes() == bytes) {
          field.offset = (end + bytes - 1) & -bytes;
          end = field.offset + bytes;
        }
      }
    }
    return end;
  }

  private static boolean isInLayout(FieldInfo field, boolean statics) {
    return field.isStatic() == statics && field.mode != FieldInfo.Mode.LOCAL;
  }

  /** Returns whether initializing the class certainly runs none of the application's code. */
  boolean isInitializedSilently() {
    return isJdk
        || !hasInitializer
            && interfaces.length == 0
            && (superclass == null || superclass.isInitializedSilently());
  }

  /** Returns whether the class or a superclass has one of the application's static initializers. */
  boolean hasOrInheritsInitializer() {
    return !isJdk
        && (hasInitializer || superclass != null && superclass.hasOrInheritsInitializer());
  }

  /** Returns whether the class has or inherits its own version of a method of {@code Thread}. */
  boolean hides(String method) {
    return hidingMethods.contains(method) || superclass != null && superclass.hides(method);
  }

  boolean hasNativeMethods() {
    return hasNativeMethods;
  }

  boolean hasStaticFields() {
    return staticBytes > Names.HEADER_BYTES;
  }

  /**
   * Describes the declared fields as words that are separated by semicolons, which no name can
   * contain. Each field has its name, and a word made of its mode, its type and its offset, such as
   * {@code SI24}.
   */
  String layout(boolean statics) {
    StringBuilder layout = new StringBuilder();
    for (FieldInfo field : fields) {
      if (isInLayout(field, statics)) {
        layout.append(field.name).append(';').append(field.modeLetter());
        layout
            .append(field.isReference() ? "L" : field.type.getDescriptor())
            .append(field.offset)
            .append(';');
      }
    }
    return layout.toString();
  }

  /** Returns a hash of everything on which the rewriting of another class can depend. */
  long fingerprint() {
    if (fingerprint == 0) {
      StringBuilder text = new StringBuilder(name).append(Arrays.toString(interfaces));
      text.append(isInterface).append(hasInitializer).append(hasLink).append(hasSharedStatics);
      text.append(hidingMethods);
      for (FieldInfo field : fields) {
        text.append(';').append(field.name).append(field.type.getDescriptor());
        text.append(field.access).append(field.modeLetter()).append(field.mode.ordinal());
      }
      long hash = superclass == null ? 1 : superclass.fingerprint();
      for (int i = 0; i < text.length(); i++) {
        hash = (hash ^ text.charAt(i)) * FNV_PRIME;
      }
      fingerprint = hash;
    }
    return fingerprint;
  }

  /** Returns the qualified names of the guarded methods. */
  public Set<String> guardedNames() {
    Set<String> names = new HashSet<>();
    for (String method : guarded) {
      names.add(name + '.' + method.substring(0, method.indexOf('(')));
    }
    return names;
  }

  private final class Members extends ClassVisitor {
    Members() {
      super(ASM9);
    }

    @Override
    public FieldVisitor visitField(
        int access, String field, String descriptor, String signature, Object value) {
      if (!field.startsWith(Names.PREFIX)) {
        fields.add(new FieldInfo(ClassInfo.this, access, field, descriptor, value != null));
      }
      return null;
    }

    @Override
    public MethodVisitor visitMethod(
        int access, String method, String descriptor, String signature, String[] exceptions) {
      boolean isNative = (access & ACC_NATIVE) != 0;
      boolean isStatic = (access & ACC_STATIC) != 0;
      hasInitializer |= method.equals("<clinit>");
      hasNativeMethods |= isNative;
      if (isStatic && !isJdk && STATICS_OF_THREAD.contains(method)) {
        hidingMethods.add(method + descriptor);
      }
      hasNativeInstanceMethods |= isNative && !isStatic;
      if (isNative && isStatic && !isJdk && passesLong(descriptor)) {
        pointerFunctions.add(method + descriptor);
      }
      if (method.startsWith(Names.PREFIX) || !Guards.mayGuard(name, method)) {
        return null;
      }
      boolean takesArray = Guards.takesArray(name, descriptor, isNative);
      // The application's native code gets its barriers from the hooks of the JNI functions.
      if (isJdk && isNative && takesArray) {
        guarded.add(method + descriptor);
      }
      // An intrinsic may also read the fields of its receiver directly.
      boolean readsFields = !isStatic && (access & ACC_PRIVATE) != 0;
      if (!isJdk || isNative || (access & ACC_SYNCHRONIZED) != 0 || !takesArray && !readsFields) {
        return null;
      }
      return new MethodVisitor(ASM9) {
        @Override
        public AnnotationVisitor visitAnnotation(String annotation, boolean isVisible) {
          if (annotation.equals(INTRINSIC)) {
            guarded.add(method + descriptor);
          }
          return null;
        }
      };
    }
  }
}
