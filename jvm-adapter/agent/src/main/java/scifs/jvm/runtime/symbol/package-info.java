/**
 * Handles objects that are not copied to the shared heap. If every JVM has an equivalent, the heap
 * gets a <em>symbol</em>, and otherwise a <em>stub</em>.
 *
 * <p>It converts between such objects and texts, which {@code mirror} stores. It uses {@code type},
 * {@code object} and {@code heap}.
 */
package scifs.jvm.runtime.symbol;
