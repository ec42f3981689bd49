package scifs.jvm.job;

import java.io.ByteArrayInputStream;
import java.io.File;
import java.io.IOException;
import java.io.InputStream;
import java.lang.module.Configuration;
import java.lang.module.ModuleDescriptor;
import java.lang.module.ModuleFinder;
import java.lang.module.ModuleReader;
import java.lang.module.ModuleReference;
import java.lang.module.ResolvedModule;
import java.net.URI;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.stream.Stream;
import scifs.jvm.patch.Bridge;
import scifs.jvm.patch.Intercept;
import scifs.jvm.patch.OnEntry;

/**
 * Gives a rank that lacks the module path the modules of rank 0. The JVM resolves its boot layer
 * before it can join the job, so it starts without them, and defines them later in a child layer.
 */
public final class ModulePath {
  private static final String BOOTSTRAP = "jdk/internal/module/ModuleBootstrap.";
  private static final String PATH = "jdk.module.path";
  private static final String ROOTS = "jdk.module.addmods.";

  /** The options that can name the modules, as properties. Null unless the path is missing. */
  private static Map<String, String> postponed;

  private static ModuleLayer layer;

  /** A module of rank 0. Its classes come through {@link ClassPath}. */
  private static final class Remote extends ModuleReference {
    Remote(ModuleDescriptor descriptor, URI location) {
      super(descriptor, location);
    }

    @Override
    public ModuleReader open() {
      return new Reader(descriptor().name());
    }
  }

  private record Reader(String module) implements ModuleReader {
    private ModuleReader openHere() throws IOException {
      return ModuleLayer.boot().configuration().findModule(module).orElseThrow().reference().open();
    }

    @Override
    public Optional<URI> find(String name) {
      return Job.first().call(() -> findHere(name));
    }

    private Optional<URI> findHere(String name) throws IOException {
      try (ModuleReader reader = openHere()) {
        return reader.find(name);
      }
    }

    @Override
    public Optional<InputStream> open(String name) {
      byte[] bytes = Job.first().call(() -> readHere(name));
      return bytes == null
          ? Optional.empty()
          : Optional.of(new ByteArrayInputStream(bytes.clone()));
    }

    private byte[] readHere(String name) throws IOException {
      try (ModuleReader reader = openHere();
          InputStream in = reader.open(name).orElse(null)) {
        return in == null ? null : in.readAllBytes();
      }
    }

    @Override
    public Stream<String> list() {
      return Job.first().call(this::listHere).stream();
    }

    private List<String> listHere() throws IOException {
      try (ModuleReader reader = openHere()) {
        return reader.list().toList();
      }
    }

    @Override
    public void close() {}
  }

  private record Finder(Map<String, ModuleReference> modules) implements ModuleFinder {
    @Override
    public Optional<ModuleReference> find(String name) {
      return Optional.ofNullable(modules.get(name));
    }

    @Override
    public Set<ModuleReference> findAll() {
      return Set.copyOf(modules.values());
    }
  }

  private ModulePath() {}

  /** Hides the application's modules from the JDK. Lambdas do not work yet. */
  @OnEntry(BOOTSTRAP + "boot(")
  public static void postponeIfMissing() {
    if (System.getProperty("scifs.rank", "0").equals("0") || !isMissing(System.getProperty(PATH))) {
      return;
    }
    postponed = new HashMap<>();
    for (String key : System.getProperties().stringPropertyNames()) {
      if (key.startsWith(ROOTS)) {
        System.setProperty(key, keepJdkModules(System.getProperty(key)));
      } else if (key.startsWith("jdk.module.add")) {
        postponed.put(key, System.getProperty(key));
      }
    }
    System.clearProperty(PATH);
    System.clearProperty("jdk.module.main");
  }

  private static boolean isMissing(String path) {
    if (path == null) {
      return false;
    }
    for (String entry : path.split(File.pathSeparator)) {
      // An empty directory may be a mount point that only rank 0 uses.
      String[] files = new File(entry).list();
      if (files != null ? files.length == 0 : !new File(entry).exists()) {
        return true;
      }
    }
    return false;
  }

  private static String keepJdkModules(String roots) {
    StringBuilder kept = new StringBuilder("java.base");
    for (String root : roots.split(",")) {
      if (root.startsWith("java.") || root.startsWith("jdk.") || root.startsWith("ALL-")) {
        kept.append(',').append(root);
      }
    }
    return kept.toString();
  }

  public static boolean isPostponed() {
    return postponed != null;
  }

  /** Rank 0 prints the warnings that are justified. */
  @Intercept(value = BOOTSTRAP + "warnUnknownModule", when = "isPostponed")
  public static void omitWarning() {}

  /**
   * Defines the postponed modules, after this JVM has joined and while its properties are local.
   */
  static void definePostponed() {
    if (!isPostponed()) {
      return;
    }
    Map<String, ModuleReference> modules = new HashMap<>();
    for (ModuleReference module : Job.first().call(ModulePath::listModules)) {
      modules.put(module.descriptor().name(), module);
    }
    ModuleLayer boot = ModuleLayer.boot();
    Configuration configuration =
        boot.configuration().resolve(new Finder(modules), ModuleFinder.of(), modules.keySet());
    ClassLoader loader = applicationLoader();
    for (ModuleReference module : modules.values()) {
      loadModule(loader, module);
    }
    layer = boot.defineModules(configuration, name -> loader);
    // The JDK removes these properties again as it applies them.
    System.getProperties().putAll(postponed);
    addExtraReads(layer);
    addExtraExportsAndOpens(layer);
  }

  private static List<ModuleReference> listModules() {
    List<ModuleReference> modules = new ArrayList<>();
    for (ResolvedModule module : ModuleLayer.boot().configuration().modules()) {
      URI location = module.reference().location().orElse(null);
      if (location == null || !location.getScheme().equals("jrt")) {
        modules.add(new Remote(module.reference().descriptor(), location));
      }
    }
    return modules;
  }

  private static ClassLoader applicationLoader() {
    ClassLoader loader = ClassLoader.getSystemClassLoader();
    while (loader.getParent() != ClassLoader.getPlatformClassLoader()) {
      loader = loader.getParent();
    }
    return loader;
  }

  /** Returns the layer that finds all modules of the boot layer of rank 0. */
  static ModuleLayer layer() {
    return layer != null ? layer : ModuleLayer.boot();
  }

  @Bridge("jdk/internal/loader/BuiltinClassLoader.loadModule")
  private static native void loadModule(ClassLoader loader, ModuleReference module);

  @Bridge(BOOTSTRAP + "addExtraReads")
  private static native void addExtraReads(ModuleLayer layer);

  @Bridge(BOOTSTRAP + "addExtraExportsAndOpens")
  private static native void addExtraExportsAndOpens(ModuleLayer layer);
}
