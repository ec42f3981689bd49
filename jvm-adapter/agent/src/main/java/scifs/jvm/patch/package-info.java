/**
 * Annotations that connect static methods of the adapter to code in the JDK.
 *
 * <p>A target is written as {@code java/lang/Thread.getName}, optionally followed by a prefix of
 * the method's descriptor. Several targets are alternatives for different JDK versions, or
 * overloads. The image builder fails if none of them exists.
 */
package scifs.jvm.patch;
