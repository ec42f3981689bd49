package scifs.jvm.patch;

import java.lang.annotation.ElementType;
import java.lang.annotation.Target;

/**
 * Calls the method when the target returns. It receives the result, if there is one, and then a
 * prefix of the receiver and the arguments. It returns the new result.
 */
@Target(ElementType.METHOD)
public @interface OnReturn {
  String[] value();
}
