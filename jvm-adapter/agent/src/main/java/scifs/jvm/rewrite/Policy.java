package scifs.jvm.rewrite;

import static org.objectweb.asm.Opcodes.ACC_PUBLIC;
import static org.objectweb.asm.Opcodes.ACC_STATIC;

import java.util.Set;

/**
 * Lists the exceptions to the rule that every class can be shared. The fields of a <em>bound</em>
 * object stay in the JVM that created it, and its methods run there. The JDK's classes with native
 * instance methods, and most subclasses of bound classes, are bound without being listed.
 */
final class Policy {
  /** These are bound and keep {@code Object} as their superclass, because the JVM depends on it. */
  private static final String[] UNCHANGED_PREFIXES = {
    Names.RUNTIME,
    "java/lang/invoke/",
    "jdk/internal/vm/Continuation",
    "jdk/internal/vm/StackChunk",
    "jdk/internal/vm/vector/",
    "jdk/internal/vm/FillerObject",
    "jdk/internal/misc/Unsafe",
    "jdk/internal/misc/ScopedMemoryAccess",
    "jdk/internal/reflect/",
  };

  private static final String[] BOUND_PREFIXES = {
    "java/lang/Module",
    "java/lang/ProcessHandleImpl",
    "java/lang/ProcessImpl",
    "java/lang/Thread$FieldHolder",
    "java/lang/StackFrameInfo",
    "java/lang/ClassFrameInfo",
    "java/lang/ClassLoader",
    "java/lang/ClassValue$",
    "java/lang/ref/FinalReference",
    "java/lang/ref/PhantomReference",
    "java/lang/reflect/AccessibleObject",
    "java/lang/reflect/Parameter",
    "java/lang/reflect/RecordComponent",
    "java/nio/channels/spi/",
    "java/nio/file/FileSystem",
    "java/security/AccessControlContext",
    "java/security/ProtectionDomain",
    "java/util/prefs/FileSystemPreferences",
    "java/util/prefs/FileSystemPreferences",
    "java/util/zip/ZipFile",
    "jdk/internal/foreign/SegmentFactories$",
    "jdk/internal/foreign/SystemLookup",
    "jdk/internal/foreign/abi/",
    "jdk/internal/net/http/",
    "sun/awt/image/SurfaceManager",
    "sun/java2d/SunGraphics2D",
    "sun/java2d/SurfaceData",
    "sun/net/httpserver/",
    "sun/net/www/protocol/http",
    "sun/nio/ch/",
    "sun/nio/fs/AbstractBasicFileAttributeView",
    "sun/nio/fs/AbstractUserDefinedFileAttributeView",
    "sun/nio/fs/AbstractWatch",
    "sun/nio/fs/UnixDirectoryStream",
    "sun/nio/fs/UnixFileStore",
    "sun/nio/fs/UnixSecureDirectoryStream",
    "sun/security/ssl/",
  };

  private static final String[] LOCK_FREE_PREFIXES = {
    "java/util/concurrent/ConcurrentSkipListMap",
    "java/util/concurrent/DelayScheduler",
    "java/util/concurrent/Exchanger",
    "java/util/concurrent/ForkJoinPool",
    "java/util/concurrent/LinkedTransferQueue",
    "java/util/concurrent/SubmissionPublisher",
    "java/util/concurrent/SynchronousQueue",
  };

  private static final Set<String> BOUND =
      Set.of(
          "java/awt/Component",
          "java/io/Console",
          "java/io/FileDescriptor",
          Names.GATEWAY + "ForwardedHandle",
          Names.GATEWAY + "Local");

  /** These can be shared despite their package or their native methods. */
  private static final Set<String> SHAREABLE =
      Set.of(
          Names.OBJECT,
          "java/lang/NullPointerException",
          "java/lang/String",
          "java/lang/Thread",
          "java/lang/Throwable",
          "java/lang/ref/Reference",
          "sun/nio/ch/ChannelInputStream",
          "sun/nio/ch/ChannelOutputStream");

  /** These never change once their object is shared, and native code or a hook reads them. */
  private static final Set<String> COPIED_FIELDS =
      Set.of(
          Names.GATEWAY + "Buffers$Place.region",
          "java/io/File.path",
          "java/lang/ThreadGroup.name",
          "java/lang/ThreadGroup.parent",
          "java/lang/ref/Reference.referent",
          "java/nio/Buffer.address",
          "jdk/internal/foreign/NativeMemorySegmentImpl.min");

  private static final Set<String> BOXES =
      Set.of(
          "java/lang/Boolean",
          "java/lang/Byte",
          "java/lang/Character",
          "java/lang/Double",
          "java/lang/Float",
          "java/lang/Integer",
          "java/lang/Long",
          "java/lang/Short");

  private Policy() {}

  static boolean keepsSuperclass(String name) {
    if (name.endsWith("CallSite") || name.equals("java/lang/invoke/SwitchPoint")) {
      return false;
    }
    return name.equals("java/lang/Class")
        || !isLambda(name) && startsWithAny(name, UNCHANGED_PREFIXES) && !isException(name);
  }

  static boolean isBound(String name, boolean hasNativeInstanceMethods) {
    if (SHAREABLE.contains(name) || isLambda(name) || isException(name)) {
      return false;
    }
    return hasNativeInstanceMethods
        || keepsSuperclass(name)
        || BOUND.contains(name)
        || startsWithAny(name, BOUND_PREFIXES);
  }

  /**
   * Returns false if a subclass has shared fields, and runs its own methods in any JVM. A file
   * stream may stand for one of rank 0 even in the JVM that created it.
   */
  static boolean bindsSubclasses(String name) {
    return !name.startsWith("java/io/");
  }

  /**
   * Returns whether a bound class has fields of its own in each JVM, and runs its methods there.
   * The JVM uses those of a class loader to keep track of its classes.
   */
  static boolean hasStateInMirrors(String name) {
    return name.equals("java/lang/ClassLoader") || name.equals("java/security/SecureClassLoader");
  }

  /** Returns whether a method of such a class is forwarded nevertheless. */
  static boolean isForwarded(String owner, String method) {
    return owner.equals("java/lang/ClassLoader")
        && (method.endsWith("AssertionStatus") || method.startsWith("getDefinedPackage"));
  }

  /** Returns whether one of the JDK's native methods needs a body, so that it can have a hook. */
  static boolean isWrapped(String owner, int access) {
    if (owner.equals(Names.STRING)) {
      return true;
    }
    if (owner.equals(Names.IMAGE_SURFACE)) {
      return (access & ACC_STATIC) == 0;
    }
    boolean isPublicOnInstance = (access & (ACC_PUBLIC | ACC_STATIC)) == ACC_PUBLIC;
    boolean isFile = owner.startsWith("java/io/") && !owner.endsWith("FileSystem");
    return isPublicOnInstance && (isFile || owner.equals("sun/management/GarbageCollectorImpl"));
  }

  /** Returns whether a class passes the memory of direct buffers to system calls. */
  static boolean givesBuffersToKernel(String name) {
    return name.equals("sun/nio/ch/IOUtil") || name.equals("sun/nio/ch/DatagramChannelImpl");
  }

  /** Returns the name of a copied field that the adapter adds to a class, or null. */
  static String injectedField(String owner) {
    return switch (owner) {
      case "java/lang/ClassValue" -> Names.CLASS_VALUES;
      case "java/lang/Thread" -> Names.THREAD_STATE;
      case "java/lang/invoke/CallSite" -> Names.CALL_SITE_STATE;
      case "java/nio/Buffer", "jdk/internal/foreign/NativeMemorySegmentImpl" -> Names.REGION;
      default -> null;
    };
  }

  static boolean isLambda(String name) {
    return name.endsWith("$$Lambda") || name.contains("$$Lambda$");
  }

  private static boolean isException(String name) {
    return name.startsWith("java/") && name.endsWith("Exception");
  }

  /**
   * Returns whether a class orders plain accesses with fences, or has races on purpose. All its
   * fields and references in arrays are then accessed as if they were volatile.
   */
  static boolean isLockFree(String name) {
    return startsWithAny(name, LOCK_FREE_PREFIXES);
  }

  /**
   * Returns whether a class's calls of {@code Unsafe} need no barriers. Those of {@code
   * ThreadLocalRandom} concern only fields of {@code Thread}, which are local. A barrier takes
   * fifteen times as long to find that out as the random number does.
   */
  static boolean usesUnsafeDirectly(String name) {
    return name.equals(Names.UNSAFE) || name.equals("java/util/concurrent/ThreadLocalRandom");
  }

  /** Decides where an instance field of a shareable class lives. */
  static FieldInfo.Mode modeOf(String owner, String field) {
    if (BOXES.contains(owner) || isLambda(owner) || COPIED_FIELDS.contains(owner + "." + field)) {
      return FieldInfo.Mode.COPIED;
    }
    boolean isLocal;
    switch (owner) {
      case "java/lang/ClassValue",
          "java/lang/String",
          "java/lang/Thread",
          "java/lang/invoke/CallSite",
          "java/lang/ref/Cleaner",
          "java/lang/ref/SoftReference" ->
          isLocal = true;
      case "jdk/internal/foreign/layout/ValueLayouts$AbstractValueLayout" ->
          isLocal = field.equals("handle");
      case Names.GATEWAY + "Link" -> isLocal = field.equals("access");
      case Names.GATEWAY + "Mapping" -> isLocal = field.equals("remapped");
      case "java/lang/ref/Reference" -> isLocal = field.equals("discovered");
      case "java/awt/Image" -> isLocal = field.equals("surfaceManager");
      case "java/awt/image/IndexColorModel" -> isLocal = field.equals("colorData");
      case "java/lang/Throwable" -> isLocal = field.equals("backtrace") || field.equals("depth");
      default -> isLocal = false;
    }
    return isLocal ? FieldInfo.Mode.LOCAL : FieldInfo.Mode.SHARED;
  }

  private static boolean startsWithAny(String name, String[] prefixes) {
    for (String prefix : prefixes) {
      if (name.startsWith(prefix)) {
        return true;
      }
    }
    return false;
  }
}
