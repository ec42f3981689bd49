/**
 * What rewritten code calls in place of accessing a field, an array or a monitor. The image builder
 * adds the generated classes {@code Raw} and {@code SharedUnsafe}.
 *
 * <p>The fast paths are static methods that C2 inlines, and make no virtual calls. This package
 * uses {@code mirror} and the layers below it.
 */
package scifs.jvm.runtime.barrier;
