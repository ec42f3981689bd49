package scenarios;

import java.lang.module.Configuration;
import java.lang.module.ModuleDescriptor;
import java.lang.module.ModuleFinder;
import java.lang.module.ModuleReader;
import java.lang.module.ModuleReference;
import java.net.URI;
import java.util.Optional;
import java.util.Set;
import java.util.stream.Stream;
import programs.Suite;

/** Uses a class of a custom module layer in another JVM. */
public final class CustomLayer {
  public static final class Plugin {
    public Plugin() {}

    @Override
    public String toString() {
      return "plugin";
    }
  }

  /** A module with this package, which it reads from the class path. */
  private static final class Plugins extends ModuleReference implements ModuleFinder {
    Plugins() {
      super(ModuleDescriptor.newModule("plugins").exports("scenarios").build(), null);
    }

    @Override
    public ModuleReader open() {
      return new Reader();
    }

    @Override
    public Optional<ModuleReference> find(String name) {
      return name.equals("plugins") ? Optional.of(this) : Optional.empty();
    }

    @Override
    public Set<ModuleReference> findAll() {
      return Set.of(this);
    }
  }

  private static final class Reader implements ModuleReader {
    @Override
    public Optional<URI> find(String name) {
      return Optional.ofNullable(ClassLoader.getSystemResource(name))
          .map(url -> URI.create(url.toString()));
    }

    @Override
    public Stream<String> list() {
      return Stream.empty();
    }

    @Override
    public void close() {}
  }

  public static void main(String[] args) throws Exception {
    ModuleLayer boot = ModuleLayer.boot();
    Configuration configuration =
        boot.configuration().resolve(new Plugins(), ModuleFinder.of(), Set.of("plugins"));
    ClassLoader loader = boot.defineModulesWithOneLoader(configuration, null).findLoader("plugins");
    Object plugin = loader.loadClass(Plugin.class.getName()).getConstructor().newInstance();
    System.out.println(plugin.getClass().getModule());
    System.out.println(Suite.compute(plugin::toString));
  }
}
