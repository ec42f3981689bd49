package scifs.jvm.patch;

import java.lang.annotation.ElementType;
import java.lang.annotation.Target;

/**
 * Lets the target run in another JVM. The method receives a prefix of the target's receiver and
 * arguments, and returns the {@code Route} of the call, or null to run it here.
 */
@Target(ElementType.METHOD)
public @interface Forward {
  String[] value();
}
