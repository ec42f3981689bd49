/**
 * Moves objects between the two heaps. It shares local objects, creates the mirrors of shared ones,
 * keeps them coherent, and reports the mirrors to the collector as roots.
 *
 * <p>It uses {@code symbol}, {@code monitor} and the layers below them.
 */
package scifs.jvm.runtime.mirror;
