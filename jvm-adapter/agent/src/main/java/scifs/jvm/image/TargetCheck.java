package scifs.jvm.image;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.lang.module.ModuleFinder;
import java.lang.module.ModuleReference;
import java.net.URI;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.HashMap;
import java.util.HashSet;
import java.util.Map;
import java.util.Set;
import java.util.TreeSet;
import scifs.jvm.rewrite.ClassRewriter;
import scifs.jvm.rewrite.Hierarchy;
import scifs.jvm.rewrite.Patch;
import scifs.jvm.rewrite.Patches;

/**
 * Finds the targets of patches that the running JDK lacks. Without a patch, a job could lose data
 * and still appear to work, so such a JDK is refused.
 */
final class TargetCheck extends Hierarchy {
  /** The JDK's modules by package, in internal form. */
  private final Map<String, String> modules = new HashMap<>();

  private TargetCheck() {
    for (ModuleReference module : ModuleFinder.ofSystem().findAll()) {
      for (String name : module.descriptor().packages()) {
        modules.put(name.replace('.', '/'), module.descriptor().name());
      }
    }
  }

  static Set<String> missingTargets(Patches patches) {
    return new TargetCheck().check(patches);
  }

  private Set<String> check(Patches patches) {
    Set<String> rewritten = new HashSet<>();
    Set<String> missing = new TreeSet<>();
    for (Patch patch : patches.all()) {
      // A runtime may have been linked without some modules, and the API is not part of the JDK.
      if (patch.isApplied || !patch.isRequired || moduleOf(patch.owner) == null) {
        continue;
      }
      // The other modules are rewritten only when a program loads them, so this tries that now.
      byte[] owner = read(patch.owner);
      if (owner != null && patch.kind.equals("Redirect")) {
        patch.isApplied = patch.redirectsMethodOf(owner);
      } else if (owner != null && rewritten.add(patch.owner)) {
        ClassRewriter.rewrite(owner, false, this, patches);
      }
      if (!patch.isApplied) {
        missing.add(patch.owner.replace('/', '.') + "." + patch.name + patch.descriptorPrefix);
      }
    }
    return missing;
  }

  private String moduleOf(String name) {
    return modules.get(name.substring(0, Math.max(0, name.lastIndexOf('/'))));
  }

  @Override
  protected byte[] read(String name) {
    if (moduleOf(name) == null) {
      return null;
    }
    Path file = Path.of(URI.create("jrt:/" + moduleOf(name) + "/" + name + ".class"));
    try {
      return Files.exists(file) ? Files.readAllBytes(file) : null;
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
  }

  @Override
  protected boolean isJdk(String name) {
    return true;
  }

  @Override
  protected boolean mayBeGuarded(String owner, String method, String descriptor) {
    return false;
  }
}
