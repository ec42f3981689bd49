package scifs.jvm.rewrite;

import java.util.Set;

/**
 * Lists the exceptions to the rule that every class can be shared. A <em>bound</em> object works
 * only in the JVM that created it. Classes with native instance methods, and subclasses of bound
 * classes, are bound without being listed.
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
    "java/lang/Process",
    "java/lang/ThreadGroup",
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
    "java/nio/MappedByteBuffer",
    "java/nio/Direct",
    "java/nio/channels/spi/",
    "java/nio/file/FileSystem",
    "java/security/AccessControlContext",
    "java/security/ProtectionDomain",
    "java/security/Provider",
    "java/util/zip/ZipFile",
    "jdk/internal/foreign/",
    "jdk/internal/net/http/",
    "sun/awt/image/SurfaceManager",
    "sun/java2d/SunGraphics2D",
    "sun/java2d/SurfaceData",
    "sun/net/httpserver/",
    "sun/net/www/protocol/http",
    "sun/nio/ch/",
    "sun/security/ssl/",
  };

  private static final Set<String> BOUND =
      Set.of(
          "java/awt/Component",
          "java/io/Console",
          "java/net/DatagramSocket",
          "java/net/ServerSocket",
          "java/net/Socket",
          "java/net/SocketImpl",
          "java/util/logging/Handler",
          "java/util/logging/LogManager",
          "java/util/logging/Logger");

  /** The runtime knows how to share these despite their native methods. */
  private static final Set<String> SHAREABLE =
      Set.of(
          Names.OBJECT,
          "java/lang/NullPointerException",
          "java/lang/String",
          "java/lang/Thread",
          "java/lang/Throwable",
          "java/lang/ref/Reference");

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

  static boolean isLambda(String name) {
    return name.endsWith("$$Lambda") || name.contains("$$Lambda$");
  }

  private static boolean isException(String name) {
    return name.startsWith("java/") && name.endsWith("Exception");
  }

  /** Decides where an instance field of a shareable class lives. */
  static FieldInfo.Mode modeOf(String owner, String field) {
    if (BOXES.contains(owner) || isLambda(owner)) {
      return FieldInfo.Mode.COPIED;
    }
    boolean isLocal;
    switch (owner) {
      case "java/lang/Thread", "java/lang/ref/Reference" -> {
        boolean isCopied = field.equals(Names.THREAD_STATE) || field.equals("referent");
        return isCopied ? FieldInfo.Mode.COPIED : FieldInfo.Mode.LOCAL;
      }
      case "java/lang/ClassValue",
          "java/lang/String",
          "java/lang/ref/Cleaner",
          "java/lang/ref/ReferenceQueue",
          "java/lang/ref/SoftReference" ->
          isLocal = true;
      case "java/awt/Image" -> isLocal = field.equals("surfaceManager");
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
