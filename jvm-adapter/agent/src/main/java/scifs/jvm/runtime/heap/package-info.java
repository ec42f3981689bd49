/**
 * The shared heap as memory: its mapping, its lock, twins, the header of an object and the
 * coherence of pages.
 *
 * <p>It knows nothing about Java objects, and uses only {@code Native}.
 */
package scifs.jvm.runtime.heap;
