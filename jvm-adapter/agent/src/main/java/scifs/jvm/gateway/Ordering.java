package scifs.jvm.gateway;

import java.util.Set;

/**
 * Says which of a call's two messages order the program's stores. Such a message is a release, so
 * its sender first publishes all of its changes. That can take far longer than the call, as in
 * FastQC, whose workers update thousands of counters between any two reads.
 */
enum Ordering {
  /** The method may use any object, or may signal another thread through the operating system. */
  BOTH_WAYS,

  /** The method uses no state of the program, but its result may be a signal of another thread. */
  REPLY_ONLY,

  /** The method uses no state of the program, and its result is no signal. */
  NONE;

  private static final Set<String> POSITIONS = Set.of("getFilePointer", "position", "seek");

  private static final Set<String> QUERIES =
      Set.of("available", "length", "read", "readFully", "readNBytes", "size", "skip");

  /** Returns what a method needs if it is called on one of the JDK's own objects. */
  static Ordering of(Class<?> declaring, String name) {
    if (declaring == OpenFile.class) {
      return name.equals("readOn") ? NONE : BOTH_WAYS;
    } else if (!Descriptors.isFileClass(declaring)) {
      return BOTH_WAYS;
    }
    return POSITIONS.contains(name) ? NONE : QUERIES.contains(name) ? REPLY_ONLY : BOTH_WAYS;
  }
}
