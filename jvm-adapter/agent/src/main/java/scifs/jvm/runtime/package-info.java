/**
 * Keeps Java objects in the shared heap; see {@code jvm-adapter/DESIGN.md}.
 *
 * <p>This package becomes part of {@code java.base} but is not rewritten. Its fields are always
 * local, its monitors are the JVM's, and it sees only the local body of a shared array. Rewritten
 * code calls it from the first bytecode that the JVM executes, so the classes on those paths must
 * do nothing until {@link scifs.jvm.runtime.Heap#open} has been called.
 */
package scifs.jvm.runtime;
