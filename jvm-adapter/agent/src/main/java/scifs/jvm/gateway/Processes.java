package scifs.jvm.gateway;

import java.util.stream.Stream;
import scifs.jvm.job.Job;
import scifs.jvm.job.Streams;
import scifs.jvm.patch.Bridge;
import scifs.jvm.patch.Forward;
import scifs.jvm.patch.Intercept;
import scifs.jvm.patch.Redirect;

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

  /** Lets all JVMs see what a child has written, before the program learns of its exit. */
  @Redirect("java/lang/ProcessHandleImpl.waitForProcessExit0")
  public static int awaitExit(long pid, boolean reaps) {
    int status = awaitExitNatively(pid, reaps);
    FileCopies.check();
    return status;
  }

  @Bridge("java/lang/ProcessHandleImpl.waitForProcessExit0")
  private static native int awaitExitNatively(long pid, boolean reaps);

  public static boolean standsForJob(ProcessHandle handle) {
    return Gateway.isRemote() && handle == ProcessHandle.current();
  }

  @Intercept(value = "java/lang/ProcessHandleImpl.children()", when = "standsForJob")
  public static Stream<ProcessHandle> children() {
    return Job.first().call(() -> ProcessHandle.current().children().toList()).stream();
  }

  @Intercept(value = "java/lang/ProcessHandleImpl.descendants", when = "standsForJob")
  public static Stream<ProcessHandle> descendants() {
    return Job.first().call(() -> ProcessHandle.current().descendants().toList()).stream();
  }
}
