package scenarios;

import java.lang.module.ModuleReader;
import java.util.List;
import java.util.stream.Stream;

/**
 * Links every class of some of the JDK's modules, and prints those that fail. With verification
 * enabled for the JDK, this checks the rewriter against much real bytecode.
 */
public final class Verification {
  public static void main(String[] modules) throws Exception {
    int count = 0;
    for (String module : modules) {
      for (String name : classesOf(module)) {
        try {
          Class.forName(name, false, ClassLoader.getSystemClassLoader()).getDeclaredFields();
          count++;
        } catch (LinkageError e) {
          System.out.println("FAILED " + name + ": " + e);
        }
      }
    }
    System.out.println(count > 5000 ? "verified" : "FAILED: found " + count + " classes");
  }

  private static List<String> classesOf(String module) throws Exception {
    var reference = ModuleLayer.boot().configuration().findModule(module).orElseThrow().reference();
    try (ModuleReader reader = reference.open();
        Stream<String> files = reader.list()) {
      return files
          .filter(file -> file.endsWith(".class") && !file.equals("module-info.class"))
          .map(file -> file.replace('/', '.').replaceFirst("\\.class$", ""))
          .toList();
    }
  }
}
