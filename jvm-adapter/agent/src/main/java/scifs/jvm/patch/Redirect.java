package scifs.jvm.patch;

import java.lang.annotation.ElementType;
import java.lang.annotation.Target;

/**
 * Replaces calls of the target, which may be native. The method receives the receiver and all
 * arguments, with their exact types.
 */
@Target(ElementType.METHOD)
public @interface Redirect {
  String[] value();

  /** Restricts the redirection to the application's code. */
  boolean applicationOnly() default false;

  /** The classes of the JDK that count as the application's code for that. */
  String[] alsoIn() default {};

  /** Restricts the redirection to these classes of the JDK and their nested classes. */
  String[] onlyIn() default {};
}
