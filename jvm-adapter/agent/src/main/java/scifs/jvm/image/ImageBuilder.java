package scifs.jvm.image;

import static org.objectweb.asm.Opcodes.ACC_NATIVE;
import static org.objectweb.asm.Opcodes.ARETURN;
import static org.objectweb.asm.Opcodes.INVOKEVIRTUAL;

import java.io.BufferedOutputStream;
import java.io.IOException;
import java.net.URI;
import java.net.URISyntaxException;
import java.nio.file.FileSystem;
import java.nio.file.FileSystems;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import java.util.TreeSet;
import java.util.concurrent.ConcurrentSkipListMap;
import java.util.stream.Stream;
import java.util.zip.CRC32;
import java.util.zip.ZipEntry;
import java.util.zip.ZipOutputStream;
import org.objectweb.asm.ClassReader;
import org.objectweb.asm.ClassWriter;
import org.objectweb.asm.Type;
import org.objectweb.asm.tree.AnnotationNode;
import org.objectweb.asm.tree.ClassNode;
import org.objectweb.asm.tree.MethodNode;
import scifs.jvm.rewrite.ClassRewriter;
import scifs.jvm.rewrite.Code;
import scifs.jvm.rewrite.Hierarchy;
import scifs.jvm.rewrite.Names;
import scifs.jvm.rewrite.Patches;
import scifs.jvm.runtime.CalledByC1;
import scifs.jvm.runtime.StackRoom;

/**
 * Builds the <em>image</em>: the rewritten {@code java.base} of the running JDK, together with the
 * adapter. The JVM loads much of that module before any agent runs, and fields cannot be added to a
 * loaded class. The launcher caches the image and passes it to {@code --patch-module}.
 */
public final class ImageBuilder extends Hierarchy {
  /** A constant has at most 65,535 bytes, and a character takes up to three. */
  private static final int CONSTANT_CHARS_MAX = 65_535 / 3;

  /** The class files by name. */
  private final Map<String, byte[]> classes = new ConcurrentSkipListMap<>();

  private ImageBuilder() {}

  /** Writes {@code java.base.jar} and {@code java.args} into the given directory. */
  public static void main(String[] arguments) throws IOException, URISyntaxException {
    ImageBuilder builder = new ImageBuilder();
    builder.add(FileSystems.getFileSystem(URI.create("jrt:/")).getPath("/modules/java.base"));
    Path self =
        Path.of(ImageBuilder.class.getProtectionDomain().getCodeSource().getLocation().toURI());
    try (FileSystem jar = FileSystems.newFileSystem(self)) {
      builder.add(jar.getPath("/"));
    }
    builder
        .classes
        .keySet()
        .removeIf(name -> name.matches("module-info|scifs/jvm/(Agent|image/.*|patch/.*)"));
    writeJar(Path.of(arguments[0], "java.base.jar"), builder.build());
    Files.write(Path.of(arguments[0], "java.args"), flags());
  }

  private static List<String> flags() {
    List<String> flags = new ArrayList<>();
    flags.add("-Xshare:off");
    for (String name : Names.exportedPackages()) {
      // On JDK 21, java.instrument creates a lambda before the agent can export a package to it.
      flags.add("--add-exports=java.base/" + name + "=ALL-UNNAMED,java.instrument");
    }
    // A starting JVM briefly locks the performance data of all others. One that starts at the same
    // time then does without its file, and would say so in the program's standard output.
    flags.add("-Xlog:perf+memops=off");
    // The collector of the shared heap finds its roots with System.gc.
    flags.add("-XX:-DisableExplicitGC");
    // Barriers make methods longer, and calls deeper.
    flags.add("-XX:-DontCompileHugeMethods");
    flags.add("-XX:MaxInlineLevel=24");
    flags.add("-XX:MaxInlineSize=55");
    flags.add("-XX:FreqInlineSize=500");
    // Barriers and their profiling make C1's code so long that compiling a callee again for each
    // caller costs more than the calls. HotSpot's limit is 35.
    flags.add("-XX:C1MaxInlineSize=20");
    flags.add("-XX:C1InlineStackLimit=" + Code.C1_STACK_LIMIT);
    // C2 otherwise inlines at most 8,000 bytes into a method, and no barrier into a longer one.
    flags.add("-XX:-ClipInlining");
    // HotSpot's thresholds assume a spare processor for C2, and let it spend 100 ms on a method
    // that has run for one. A job uses all processors, and each of its JVMs compiles everything
    // again.
    flags.add("-XX:Tier4InvocationThreshold=150000");
    flags.add("-XX:Tier4MinInvocationThreshold=15000");
    flags.add("-XX:Tier4CompileThreshold=400000");
    flags.add("-XX:Tier4BackEdgeThreshold=1000000");
    // These predicates often fail, and a long loop with barriers takes seconds to compile again.
    flags.add("-XX:-UseProfiledLoopPredicate");
    // With barriers, C2 would neither count nor unroll an inner loop that calls getters.
    flags.add("-XX:PartialPeelNewPhiDelta=100");
    flags.add("-XX:CompileCommand=quiet");
    // Sharing a graph runs a few long loops once, which should not stay slow for a million objects.
    flags.add("-XX:CompileCommand=CompileThresholdScaling,scifs/jvm/runtime/mirror/*.*,0.1");
    // C2 would spend more time on the rewriter than on most programs. This makes it give up at
    // once.
    flags.add("-XX:CompileCommand=MaxNodeLimit,scifs/jvm/asm/*.*,1");
    flags.add("-XX:CompileCommand=MaxNodeLimit,scifs/jvm/rewrite/*.*,1");
    if (Runtime.version().feature() >= 19) {
      // Each virtual thread is then a platform thread, which may block in the adapter.
      flags.add("-XX:+UnlockExperimentalVMOptions");
      flags.add("-XX:-VMContinuations");
      // The JVM that starts a thread would never see it leave the list.
      flags.add("-Djdk.trackAllThreads=false");
    }
    return flags;
  }

  private void add(Path root) throws IOException {
    try (Stream<Path> files = Files.walk(root)) {
      for (Path file : files.filter(path -> path.toString().endsWith(".class")).toList()) {
        String name = root.relativize(file).toString();
        classes.put(name.substring(0, name.length() - ".class".length()), Files.readAllBytes(file));
      }
    }
  }

  private Map<String, byte[]> build() {
    Map<String, ClassNode> hooks = new TreeMap<>();
    classes.keySet().stream()
        .filter(ImageBuilder::hasHooks)
        .forEach(name -> hooks.put(name, parse(classes.get(name))));
    String table = PatchTable.of(hooks.values());
    Patches patches = new Patches(table);
    Map<String, byte[]> image = new ConcurrentSkipListMap<>(classes);
    image.remove(Names.OBJECT);
    List<String> rewritten = image.keySet().stream().filter(ImageBuilder::isRewritten).toList();
    rewritten.parallelStream().forEach(name -> image.put(name, rewrite(name, patches)));
    refuseIfTargetsAreMissing(patches);
    Set<String> guarded = new TreeSet<>();
    rewritten.forEach(name -> guarded.addAll(find(name).guardedNames()));
    Map<String, String> constants =
        Map.of(
            "patchTable", table,
            "guardedNames", String.join(" ", guarded),
            "addedPackageSamples", addedPackageSamples());
    for (String name : hooks.keySet()) {
      ClassNode node = parse(image.get(name));
      patches.implementBridges(node);
      node.methods.forEach(ImageBuilder::applyFrameAnnotations);
      node.methods.stream()
          .filter(method -> constants.containsKey(method.name))
          .forEach(method -> implement(method, constants.get(method.name)));
      image.put(name, serialize(node));
    }
    ClassNode unsafe = parse(image.get(Names.UNSAFE));
    RawMemory.allowSubclass(unsafe);
    image.put(Names.UNSAFE, serialize(unsafe));
    image.put(Names.RAW, serialize(RawMemory.subclassOfUnsafe()));
    image.put(
        Names.SHARED_UNSAFE,
        serialize(UnsafeWrapper.generateAll(parse(classes.get(Names.UNSAFE)))));
    return image;
  }

  private String addedPackageSamples() {
    Map<String, String> samples = new TreeMap<>();
    for (String name : classes.keySet()) {
      if (name.startsWith("scifs/")) {
        samples.put(name.substring(0, name.lastIndexOf('/')), name + ".class");
      }
    }
    return String.join(" ", samples.values());
  }

  private static boolean hasHooks(String name) {
    return name.startsWith(Names.RUNTIME) || usesSharedObjects(name);
  }

  private static boolean isRewritten(String name) {
    return !name.startsWith("scifs/") || usesSharedObjects(name);
  }

  private static boolean usesSharedObjects(String name) {
    return name.startsWith("scifs/jvm/job/") || name.startsWith(Names.GATEWAY);
  }

  private byte[] rewrite(String name, Patches patches) {
    try {
      return ClassRewriter.rewrite(classes.get(name), false, this, patches);
    } catch (RuntimeException e) {
      throw new IllegalStateException("cannot rewrite " + name, e);
    }
  }

  /** Ends the builder with a message for the user, which the launcher passes on. */
  private static void refuseIfTargetsAreMissing(Patches patches) {
    Set<String> missing = TargetCheck.missingTargets(patches);
    if (!missing.isEmpty()) {
      System.err.printf(
          "SciFS does not support Java %s; set JAVA_HOME to JDK 17, 21 or 25. It has to change"
              + " these parts of the JDK, which this one lacks:%n  %s%n",
          Runtime.version(), String.join("\n  ", missing));
      System.exit(1);
    }
  }

  private static void applyFrameAnnotations(MethodNode method) {
    if (method.invisibleAnnotations == null) {
      return;
    }
    for (AnnotationNode annotation : method.invisibleAnnotations) {
      if (annotation.desc.equals(Type.getDescriptor(CalledByC1.class))) {
        Code.keepFromC1(method, method.maxLocals);
      } else if (annotation.desc.equals(Type.getDescriptor(StackRoom.FrameBytes.class))) {
        int bytes = (Integer) annotation.values.get(1);
        Code.enlargeFrame(method, bytes / Long.BYTES);
      }
    }
  }

  private static void implement(MethodNode method, String result) {
    method.access &= ~ACC_NATIVE;
    method.visitLdcInsn("");
    for (int start = 0; start < result.length(); start += CONSTANT_CHARS_MAX) {
      method.visitLdcInsn(
          result.substring(start, Math.min(result.length(), start + CONSTANT_CHARS_MAX)));
      String descriptor = "(Ljava/lang/String;)Ljava/lang/String;";
      method.visitMethodInsn(INVOKEVIRTUAL, "java/lang/String", "concat", descriptor, false);
    }
    method.visitInsn(ARETURN);
  }

  private static ClassNode parse(byte[] bytes) {
    ClassNode node = new ClassNode();
    new ClassReader(bytes).accept(node, ClassReader.EXPAND_FRAMES);
    return node;
  }

  private static byte[] serialize(ClassNode node) {
    ClassWriter writer = new ClassWriter(ClassWriter.COMPUTE_MAXS);
    node.accept(writer);
    return writer.toByteArray();
  }

  /** Stores the classes without compression, because every start of a JVM reads them. */
  private static void writeJar(Path path, Map<String, byte[]> image) throws IOException {
    try (ZipOutputStream jar =
        new ZipOutputStream(new BufferedOutputStream(Files.newOutputStream(path)))) {
      jar.setMethod(ZipOutputStream.STORED);
      for (Map.Entry<String, byte[]> file : image.entrySet()) {
        ZipEntry entry = new ZipEntry(file.getKey() + ".class");
        CRC32 checksum = new CRC32();
        checksum.update(file.getValue());
        entry.setCrc(checksum.getValue());
        entry.setSize(file.getValue().length);
        jar.putNextEntry(entry);
        jar.write(file.getValue());
      }
    }
  }

  @Override
  protected byte[] read(String name) {
    return classes.get(name);
  }

  @Override
  protected boolean isImage() {
    return true;
  }

  @Override
  protected boolean isJdk(String name) {
    return true;
  }

  @Override
  protected boolean mayBeGuarded(String owner, String method, String descriptor) {
    return isRewritten(owner);
  }
}
