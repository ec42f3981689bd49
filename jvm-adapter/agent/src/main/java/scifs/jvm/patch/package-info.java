/**
 * Annotations that connect static methods of the adapter to code in the JDK.
 *
 * <p>A target is written as {@code java/lang/Thread.getName}, optionally followed by a prefix of
 * the method's descriptor. The image builder refuses a JDK that lacks a target. One that only some
 * versions have says so at its end, as in {@code java/lang/Thread.alive since 19} or {@code
 * java/lang/Thread.nextThreadNum before 19}. A bridge without a target must not be called.
 */
package scifs.jvm.patch;
