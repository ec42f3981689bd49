package scifs.jvm.runtime;

import java.lang.annotation.ElementType;
import java.lang.annotation.Target;

/**
 * Keeps the first compiler from inlining a method, and leaves the decision of the second one alone.
 * C1 would compile and profile the shared path of a barrier at every site, although few sites ever
 * take it.
 */
@Target(ElementType.METHOD)
public @interface CalledByC1 {}
