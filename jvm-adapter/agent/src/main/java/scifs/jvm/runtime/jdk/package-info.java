/**
 * Adapts particular parts of the JDK: class loading, reflection, reference objects, exceptions and
 * images.
 *
 * <p>It may use every other layer and the rewriter. The JDK calls it through the annotations of
 * {@code scifs.jvm.patch}.
 */
package scifs.jvm.runtime.jdk;
