package scifs.jvm.runtime.symbol;

import scifs.jvm.patch.Intercept;
import scifs.jvm.patch.Redirect;
import scifs.jvm.runtime.object.Marks;
import scifs.jvm.runtime.object.Strings;

/** Gives objects of which each JVM has its own the same hash, or shared maps would lose them. */
public final class Hashes {
  private Hashes() {}

  /** Implements {@code Class.hashCode}. */
  public static int hashOf(Class<?> type) {
    String name = type.getName();
    if (Marks.isActive()) {
      return name.hashCode() & Integer.MAX_VALUE;
    }
    // While the JVM starts, String.hashCode would initialize classes in the wrong order.
    int hash = 0;
    for (int i = 0; i < name.length(); i++) {
      hash = hash * 31 + name.charAt(i);
    }
    return hash & Integer.MAX_VALUE;
  }

  /** Makes {@code Set.of} and {@code Map.of} iterate in the same order in all JVMs. */
  @Redirect("jdk/internal/misc/CDS.getRandomSeedForDumping")
  public static long iterationSeed() {
    return 1;
  }

  @Intercept("java/lang/Enum.hashCode")
  public static int enumHashCode(Enum<?> constant) {
    int hash = constant.name().hashCode() + hashOf(constant.getDeclaringClass());
    return hash & Integer.MAX_VALUE;
  }

  @Redirect("java/lang/System.identityHashCode")
  public static int identityHashCode(Object object) {
    boolean isSymbol =
        object instanceof Class
            || object instanceof Enum
            || (object instanceof String string && Strings.isInterned(string))
            || Symbols.isCachedBox(object);
    return isSymbol ? object.hashCode() & Integer.MAX_VALUE : System.identityHashCode(object);
  }
}
