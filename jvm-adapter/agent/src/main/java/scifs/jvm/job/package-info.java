/**
 * Makes several JVMs one job: threads, standard streams, exit, classes and their loaders.
 *
 * <p>This package is rewritten like the JDK. Its objects can be shared, so JVMs communicate through
 * ordinary fields and monitors, but its static fields belong to each JVM.
 */
package scifs.jvm.job;
