package scifs.jvm.gateway;

import scifs.jvm.job.Streams;
import scifs.jvm.patch.Forward;
import scifs.jvm.patch.OnEntry;
import scifs.jvm.patch.OnReturn;
import scifs.jvm.runtime.mirror.Promotion;

/** Makes child processes those of rank 0. */
public final class Processes {
  private Processes() {}

  @Forward({
    "java/lang/ProcessBuilder.start()",
    "java/lang/ProcessBuilder.startPipeline",
    "java/lang/ProcessHandleImpl.children(J"
  })
  public static Route route() {
    // A child may inherit the standard output.
    Streams.writeBuffered();
    return Gateway.first();
  }

  /** {@code ProcessHandle.current} identifies the JVM, so its number must keep doing that. */
  @Forward("java/lang/ProcessHandleImpl.get(J")
  public static Route routeHandle(long pid) {
    return pid == ProcessHandle.current().pid() ? null : Gateway.first();
  }

  /** The JDK's reaper thread is about to use these, and a later promotion would race with it. */
  @OnEntry("java/lang/ProcessImpl.initStreams")
  @OnReturn({
    "java/lang/ProcessImpl$ProcessPipeInputStream.<init>",
    "java/lang/ProcessImpl$ProcessPipeOutputStream.<init>"
  })
  public static void shareEarly(Object object) {
    if (Gateway.isActive()) {
      Promotion.share(object);
    }
  }
}
