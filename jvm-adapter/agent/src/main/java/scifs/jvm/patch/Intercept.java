package scifs.jvm.patch;

import java.lang.annotation.ElementType;
import java.lang.annotation.Target;

/**
 * Calls the method instead of the target's body. It receives a prefix of the target's receiver and
 * arguments.
 */
@Target(ElementType.METHOD)
public @interface Intercept {
  String[] value();

  /** Names a predicate in the same class that decides whether to intercept a call. */
  String when() default "";
}
