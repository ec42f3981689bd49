/**
 * Keeps Java objects in the shared heap; see {@code jvm-adapter/DESIGN.md}.
 *
 * <p>This package has only the native functions. Its subpackages are layers, each of which may use
 * those before it: {@code heap}, {@code object}, {@code type}, {@code monitor}, {@code symbol},
 * {@code mirror}, {@code barrier} and {@code jdk}. {@code LayeringTest} enforces that.
 *
 * <p>All of them become part of {@code java.base} but are not rewritten. Their fields are always
 * local, their monitors are the JVM's, and they see only the local body of a shared array.
 *
 * <p>Rewritten code calls the runtime from the first bytecode that the JVM executes. The classes on
 * those paths must have no static initializer, and must do nothing until {@code job.Startup} has
 * activated the barriers. In particular, they must not initialize {@code Heap} by using {@code
 * Heap.U}.
 */
package scifs.jvm.runtime;
