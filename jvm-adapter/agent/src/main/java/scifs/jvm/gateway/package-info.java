/**
 * Makes the JVMs of a job act as one process. Files, sockets and child processes are those of rank
 * 0, and a call on an object that is bound to a JVM runs there.
 *
 * <p>This package is rewritten like the JDK. Its objects can thus be shared, and its static fields
 * belong to each JVM.
 */
package scifs.jvm.gateway;
