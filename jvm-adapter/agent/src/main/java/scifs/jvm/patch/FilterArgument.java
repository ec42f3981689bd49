package scifs.jvm.patch;

import java.lang.annotation.ElementType;
import java.lang.annotation.Target;

/** Passes each argument of the target that has the method's parameter type through the method. */
@Target(ElementType.METHOD)
public @interface FilterArgument {
  String[] value();
}
