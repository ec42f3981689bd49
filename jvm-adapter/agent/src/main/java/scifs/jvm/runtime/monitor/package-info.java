/**
 * Blocks and wakes threads across JVMs: shared monitors, {@code wait}, {@code notify} and {@code
 * park}. It also has the epochs, in which threads learn that objects have become shared.
 *
 * <p>It is given the addresses of objects and never promotes one, so a promotion can call it. It
 * uses {@code object} and {@code heap}.
 */
package scifs.jvm.runtime.monitor;
