package scifs.jvm.runtime.monitor;

import scifs.jvm.runtime.heap.Longs;

/** A thread's ownership of a shared monitor. Only that thread uses it. */
final class Hold {
  /** Null if the hold is borrowed from the thread on whose behalf this one runs. */
  final Object object;

  final long address;

  /** The hold that the thread acquired before this one, or null. */
  Hold next;

  int depth = 1;

  /** One level of the depth stands for the JVM's monitor, from before the object was shared. */
  boolean isAdopted;

  /** The thread on whose behalf this one runs has the mutex, and keeps it. */
  boolean isLent;

  /** The pages of notified threads, or null. They are woken once the mutex is free. */
  Longs notified;

  boolean notifiesOtherJvm;

  Hold(Object object, long address, Hold next) {
    this.object = object;
    this.address = address;
    this.next = next;
  }
}
