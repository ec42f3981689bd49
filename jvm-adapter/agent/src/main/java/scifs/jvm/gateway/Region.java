package scifs.jvm.gateway;

/** The native memory of a direct buffer or a memory segment, and of all its views. */
interface Region {
  /**
   * Returns where the memory starts in this JVM.
   *
   * @throws IllegalStateException if this JVM cannot have it
   */
  long localAddress();
}
