/**
 * Describes classes: where their fields are in the shared heap, how other JVMs find them, and which
 * of the heap's types they have. It allocates objects of those types.
 *
 * <p>It follows no references in the shared heap, and uses {@code object} and {@code heap}. Higher
 * layers extend it through {@link scifs.jvm.runtime.type.ClassPool} and {@link
 * scifs.jvm.runtime.type.Customization}.
 */
package scifs.jvm.runtime.type;
