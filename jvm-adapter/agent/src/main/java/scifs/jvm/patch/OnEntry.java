package scifs.jvm.patch;

import java.lang.annotation.ElementType;
import java.lang.annotation.Target;

/**
 * Calls the method first in the target. It receives a prefix of the target's receiver and
 * arguments.
 */
@Target(ElementType.METHOD)
public @interface OnEntry {
  String[] value();
}
