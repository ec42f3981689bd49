package scifs.jvm;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.objectweb.asm.Opcodes.ACC_PROTECTED;
import static org.objectweb.asm.Opcodes.ACC_PUBLIC;

import java.io.IOException;
import java.io.InputStream;
import java.lang.module.ModuleDescriptor.Exports;
import java.lang.module.ModuleFinder;
import java.lang.module.ModuleReader;
import java.lang.module.ModuleReference;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import java.util.regex.Pattern;
import org.junit.jupiter.api.Test;
import org.objectweb.asm.ClassReader;
import org.objectweb.asm.tree.ClassNode;
import org.objectweb.asm.tree.MethodNode;
import org.objectweb.asm.tree.analysis.AnalyzerException;
import scifs.jvm.StaticStores.Method;
import scifs.jvm.image.ImageParts;
import scifs.jvm.rewrite.Patch;

/**
 * Every static field of the JDK in which a program can store something is shared, is changed only
 * by methods that have a patch, or has been found harmless. The JDK computes the values of its
 * other static fields itself, in each JVM alike.
 */
class MutableStaticsTest {
  /** The remaining modules are tools, such as compilers and debuggers. */
  private static final Pattern LIBRARY_MODULE =
      Pattern.compile(
          "java\\..*|jdk\\.(crypto|dynalink|httpserver|management|naming|net|nio|sctp|security"
              + "|unsupported|xml|zipfs)(?!\\.(jfr|desktop))(\\..*)?");

  /** The manual says that user interfaces belong to one JVM. */
  private static final Pattern USER_INTERFACE =
      Pattern.compile("(java/awt|javax/swing|sun/(awt|swing|java2d|font)|com/sun/java/swing)/.*");

  /** Some fields have different names in different versions of the JDK. */
  private static final Set<String> NEED_NO_PATCH =
      Set.of(
          // These are caches, whose entries any JVM can compute again.
          "java/lang/invoke/MethodType.internTable",
          "java/net/InetAddress.cache",
          "java/security/Provider.previousKey",
          "java/text/BreakIterator.iterCache",
          "java/time/ZoneOffset.ID_CACHE",
          "java/time/ZoneOffset.SECONDS_CACHE",
          "java/util/ResourceBundle.cacheList",
          "sun/security/util/ObjectIdentifier.oidTable",
          // Only instances of the JDK's own classes register here, and those are constants.
          "java/text/AttributedCharacterIterator$Attribute.instanceMap",
          "java/text/DateFormat$Field.calendarToFieldMapping",
          "java/text/DateFormat$Field.instanceMap",
          "java/text/NumberFormat$Field.instanceMap",
          // These keep track of the threads, the memory and the connections of one JVM.
          "java/util/concurrent/Exchanger.participant",
          "java/util/prefs/AbstractPreferences.eventQueue",
          "javax/management/QueryEval.server",
          "javax/management/remote/rmi/RMIConnectorServer.openedServers",
          "jdk/internal/misc/TerminatingThreadLocal.REGISTRY",
          "jdk/internal/ref/Cleaner.first",
          "jdk/internal/vm/ThreadContainers.CONTAINER_REGISTRY",
          "sun/rmi/transport/tcp/TCPEndpoint.localEndpoints",
          // Their methods only sound like stores. The one that gets a password reuses fields.
          "java/io/File.FS",
          "java/io/File.fs",
          "java/net/Authenticator.theAuthenticator",
          "jdk/internal/math/DoubleToDecimal.LATIN1",
          "jdk/internal/math/DoubleToDecimal.UTF16",
          "jdk/internal/math/FloatToDecimal.LATIN1",
          "jdk/internal/math/FloatToDecimal.UTF16",
          // The adapter handles these elsewhere, in SystemProperties, Exit and Canonicals.
          "java/lang/System.props",
          "java/lang/ApplicationShutdownHooks.hooks",
          "java/time/temporal/WeekFields.CACHE",
          "java/util/Currency.instances",
          // The constructor of a level has a patch. Parsing a number creates one that equals any
          // other.
          "java/util/logging/Level$KnownLevel.CUSTOM_LEVEL_CLV",
          "java/util/logging/Level$KnownLevel.intToLevels",
          "java/util/logging/Level$KnownLevel.nameToLevels",
          // The manual lists the limits of module layers and security managers.
          "java/lang/ModuleLayer.CLV",
          "java/lang/System.security");

  private final List<Patch> patches = ImageParts.patches(ImageParts.agentClasses()).all();
  private final Map<String, ClassNode> classes = new HashMap<>();
  private final Set<Method> api = new HashSet<>();

  @Test
  void eachFieldThatAProgramCanChangeHasBeenConsidered() throws IOException, AnalyzerException {
    for (ModuleReference module : ModuleFinder.ofSystem().findAll()) {
      if (LIBRARY_MODULE.matcher(module.descriptor().name()).matches()) {
        read(module);
      }
    }
    StaticStores stores = new StaticStores(classes);
    assertTrue(stores.fields().contains("java/sql/DriverManager.registeredDrivers"));
    Map<String, Method> unhandled = new TreeMap<>();
    for (String field : stores.fields()) {
      if (NEED_NO_PATCH.contains(field) || isShared(field)) {
        continue;
      }
      for (Method writer : stores.writersOf(field)) {
        if (api.contains(writer) && !isPatched(writer)) {
          unhandled.put(field, writer);
        }
      }
    }
    assertEquals(Map.of(), unhandled);
  }

  private void read(ModuleReference module) throws IOException {
    Set<String> exported = new HashSet<>();
    for (Exports exports : module.descriptor().exports()) {
      if (!exports.isQualified()) {
        exported.add(exports.source().replace('.', '/'));
      }
    }
    try (ModuleReader reader = module.open()) {
      for (String file : reader.list().filter(MutableStaticsTest::isExamined).toList()) {
        ClassNode type = new ClassNode();
        try (InputStream in = reader.open(file).orElseThrow()) {
          new ClassReader(in).accept(type, ClassReader.SKIP_DEBUG | ClassReader.SKIP_FRAMES);
        }
        classes.put(type.name, type);
        String directory = file.substring(0, file.lastIndexOf('/'));
        if ((type.access & ACC_PUBLIC) != 0 && exported.contains(directory)) {
          addToApi(type);
        }
      }
    }
  }

  private static boolean isExamined(String file) {
    return file.endsWith(".class") && file.contains("/") && !USER_INTERFACE.matcher(file).matches();
  }

  private void addToApi(ClassNode type) {
    for (MethodNode method : type.methods) {
      if ((method.access & (ACC_PUBLIC | ACC_PROTECTED)) != 0) {
        api.add(new Method(type.name, method.name, method.desc));
      }
    }
  }

  private boolean isShared(String field) {
    return patches.stream()
        .anyMatch(patch ->
            patch.kind.equals("FilterStatic") && field.equals(patch.owner + "." + patch.name));
  }

  private boolean isPatched(Method method) {
    return patches.stream()
        .anyMatch(patch ->
            patch.owner.equals(method.owner())
                && patch.name.equals(method.name())
                && method.descriptor().startsWith(patch.descriptorPrefix));
  }
}
