package scifs.jvm.patch;

import java.lang.annotation.ElementType;
import java.lang.annotation.Target;

/** Calls the method first in the target, once for each argument that is an object. */
@Target(ElementType.METHOD)
public @interface OnArguments {
  String[] value();
}
