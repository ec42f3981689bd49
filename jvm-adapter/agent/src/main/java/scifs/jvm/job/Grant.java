package scifs.jvm.job;

import java.util.ArrayList;
import java.util.List;
import jdk.internal.access.SharedSecrets;
import scifs.jvm.runtime.type.ClassPool;

/**
 * A package of the boot layer that is exported to a module of a custom layer, but not to all. In
 * other JVMs, the classes of that module are in an unnamed one, which needs the same access.
 */
record Grant(Module source, String packageName, boolean isOpen) {
  static List<Grant> to(Module target) {
    if (!target.isNamed() || ClassPool.isBuiltIn(target.getClassLoader())) {
      return List.of();
    }
    List<Grant> grants = new ArrayList<>();
    for (Module source : ModuleLayer.boot().modules()) {
      for (String name : source.getPackages()) {
        boolean isOpen = source.isOpen(name, target) && !source.isOpen(name);
        if (isOpen || source.isExported(name, target) && !source.isExported(name)) {
          grants.add(new Grant(source, name, isOpen));
        }
      }
    }
    return grants;
  }

  void repeatFor(Module target) {
    if (isOpen) {
      SharedSecrets.getJavaLangAccess().addOpens(source, packageName, target);
    } else {
      SharedSecrets.getJavaLangAccess().addExports(source, packageName, target);
    }
  }
}
