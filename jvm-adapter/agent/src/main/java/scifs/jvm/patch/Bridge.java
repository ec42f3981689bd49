package scifs.jvm.patch;

import java.lang.annotation.ElementType;
import java.lang.annotation.Target;

/**
 * Implements a native method by calling the target regardless of its access, and without virtual
 * dispatch. A bridge to a constructor returns the new object.
 */
@Target(ElementType.METHOD)
public @interface Bridge {
  String[] value();
}
