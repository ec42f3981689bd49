package scifs.jvm.job;

/** What one JVM has observed about the threads of a site. */
enum Finding {
  /** Nothing speaks for rank 0, or against it. */
  NONE,

  /** The threads make many exchanges with other JVMs, with little work between them. */
  CHATTY,

  /**
   * The threads have done almost nothing, while others were chatty. They gain nothing from another
   * JVM, and may cause that chatter: they may have created an object whose calls are forwarded, or
   * share a queue with the chatty threads, as the timer of a server does.
   */
  IDLE,

  /** The threads are kept on rank 0, but work for a long time between their hand-overs. */
  COMPUTING
}
