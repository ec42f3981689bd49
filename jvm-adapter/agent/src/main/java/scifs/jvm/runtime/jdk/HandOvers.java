package scifs.jvm.runtime.jdk;

import java.lang.ref.Reference;
import scifs.jvm.patch.OnEntry;
import scifs.jvm.patch.Redirect;
import scifs.jvm.runtime.monitor.Releases;

/** Drains a thread's store buffer before it signals another through the kernel or the collector. */
public final class HandOvers {
  private HandOvers() {}

  @OnEntry({
    "java/io/File.createNewFile",
    "java/io/File.renameTo",
    "java/io/FileOutputStream.write(",
    "java/io/RandomAccessFile.write(",
    "java/io/FileDescriptor.close(",
    "java/lang/ProcessBuilder.start(",
    "java/lang/System.gc",
    "java/nio/file/Files.move",
    "sun/nio/ch/DatagramChannelImpl.send(",
    "sun/nio/ch/EPollSelectorImpl.wakeup",
    "sun/nio/ch/IOUtil.write(",
    "sun/nio/ch/NioSocketImpl.close",
    "sun/nio/ch/NioSocketImpl.connect",
    "sun/nio/ch/NioSocketImpl.write("
  })
  public static void beforeSignal() {
    Releases.prepare();
  }

  @Redirect(value = "java/lang/ref/Reference.reachabilityFence", applicationOnly = true)
  public static void reachabilityFence(Object object) {
    Releases.prepare();
    Reference.reachabilityFence(object);
  }
}
