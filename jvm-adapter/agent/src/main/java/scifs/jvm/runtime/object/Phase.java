package scifs.jvm.runtime.object;

/** How far an object that has an address is shared. */
public enum Phase {
  /** The heap has only a handle. The state, the monitor and the volatile fields are the JVM's. */
  NAMED,
  /** The state is being copied. Threads that want to synchronize on the object must wait. */
  FROZEN,
  /** Other JVMs can use the object. */
  SHARED
}
