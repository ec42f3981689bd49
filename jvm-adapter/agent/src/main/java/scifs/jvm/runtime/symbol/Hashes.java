package scifs.jvm.runtime.symbol;

import java.lang.reflect.Proxy;
import java.util.Arrays;
import scifs.jvm.patch.Intercept;
import scifs.jvm.patch.Redirect;
import scifs.jvm.runtime.object.Interning;
import scifs.jvm.runtime.object.Marks;
import scifs.jvm.runtime.type.Shape;

/** Gives objects of which each JVM has its own the same hash, or shared maps would lose them. */
public final class Hashes {
  private Hashes() {}

  /** Implements {@code Class.hashCode}. */
  public static int hashOf(Class<?> type) {
    String name = type.getName();
    if (Marks.isActive()) {
      return stableName(type).hashCode() & Integer.MAX_VALUE;
    }
    // While the JVM starts, String.hashCode would initialize classes in the wrong order.
    int hash = 0;
    for (int i = 0; i < name.length(); i++) {
      hash = hash * 31 + name.charAt(i);
    }
    return hash & Integer.MAX_VALUE;
  }

  /** Each JVM numbers the classes that it generates, so their names differ. */
  private static String stableName(Class<?> type) {
    boolean isProxy = type.getSuperclass() == Proxy.class;
    if (!isProxy && !type.isHidden()) {
      return type.getName();
    }
    Shape shape = Shape.of(type);
    if (shape.stableName == null) {
      String name = type.getName();
      if (isProxy) {
        shape.stableName = Arrays.toString(type.getInterfaces());
      } else {
        int lambda = name.lastIndexOf("$$Lambda");
        shape.stableName = name.substring(0, lambda >= 0 ? lambda : name.indexOf('/'));
      }
    }
    return shape.stableName;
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
            || (object instanceof String string && Interning.decide(string))
            || Symbols.isCachedBox(object);
    return isSymbol ? object.hashCode() & Integer.MAX_VALUE : System.identityHashCode(object);
  }
}
