package scifs.jvm.patch;

import java.lang.annotation.ElementType;
import java.lang.annotation.Target;

/**
 * Passes the initial value of a static final field through the method, along with the field's name.
 */
@Target(ElementType.METHOD)
public @interface FilterStatic {
  String[] value();
}
