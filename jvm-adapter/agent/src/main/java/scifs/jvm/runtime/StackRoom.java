package scifs.jvm.runtime;

import java.lang.annotation.ElementType;
import java.lang.annotation.Target;
import jdk.internal.vm.annotation.DontInline;

/**
 * Makes a stack overflow happen before work that must not stop halfway.
 *
 * <p>Each check is a method with a large frame. The compilers drop the frame, but still test that
 * it would fit, because the method could be deoptimized during a call. That costs one store per
 * page.
 */
public final class StackRoom {
  private static final int PUBLICATION_BYTES = 16 * 1024;

  /** Leaving a monitor can start a publication, a dozen frames further down. */
  private static final int MONITOR_BYTES = PUBLICATION_BYTES + 8 * 1024;

  /** Gives a method this many bytes of variables when the image is built. */
  @Target(ElementType.METHOD)
  public @interface FrameBytes {
    int value();
  }

  private StackRoom() {}

  @DontInline
  @FrameBytes(PUBLICATION_BYTES)
  public static void checkForPublication() {
    allowDeoptimization();
  }

  /** Also covers leaving the monitor later, which happens in the same frame as entering it. */
  @DontInline
  @FrameBytes(MONITOR_BYTES)
  public static void checkForMonitor() {
    allowDeoptimization();
  }

  @DontInline
  private static void allowDeoptimization() {}
}
