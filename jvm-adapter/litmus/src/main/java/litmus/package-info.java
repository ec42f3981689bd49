/**
 * Tests of the Java memory model whose actors run in different JVMs.
 *
 * <p>An outcome that a test does not list is forbidden. One that is marked as interesting must be
 * observed, because it shows that the actors have really overlapped in the way that the test needs.
 *
 * <p>Readers often load the data before they synchronize, and ignore the value. That leaves a copy
 * in their JVM, which the synchronization must then replace.
 */
package litmus;
