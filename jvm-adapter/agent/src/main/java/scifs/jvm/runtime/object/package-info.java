/**
 * Records in a Java object whether it is shared, and where: in a field, in its mark word or in a
 * side table. It also reaches into the JDK's private fields.
 *
 * <p>It neither allocates nor reads shared objects, and uses only {@code heap}.
 */
package scifs.jvm.runtime.object;
