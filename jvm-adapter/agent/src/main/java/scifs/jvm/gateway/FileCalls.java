package scifs.jvm.gateway;

import java.io.Closeable;
import java.io.File;
import java.io.FileDescriptor;
import java.io.FileInputStream;
import java.io.FileOutputStream;
import java.io.IOException;
import java.io.RandomAccessFile;
import java.net.URI;
import java.nio.file.Path;
import scifs.jvm.job.Job;
import scifs.jvm.job.Node;
import scifs.jvm.patch.Bridge;
import scifs.jvm.patch.FilterArgument;
import scifs.jvm.patch.Forward;
import scifs.jvm.patch.Intercept;
import scifs.jvm.patch.Redirect;

/** Runs the operations that take a path on rank 0, unless the path is used directly. */
public final class FileCalls {
  private static final String FILE = "java/io/File.";
  private static final String PROVIDER = "sun/nio/fs/UnixFileSystemProvider.";
  private static final String LINUX_PROVIDER = "sun/nio/fs/LinuxFileSystemProvider.";

  private FileCalls() {}

  /** Returns null if this JVM has the file. */
  private static Route routeOf(String path) {
    return Gateway.isActive() && !Directories.isDirect(path) ? Gateway.first() : null;
  }

  @Forward({
    FILE + "canExecute",
    FILE + "canRead",
    FILE + "canWrite",
    FILE + "createNewFile",
    FILE + "delete",
    FILE + "deleteOnExit",
    FILE + "exists",
    FILE + "getCanonicalPath",
    FILE + "getFreeSpace",
    FILE + "getTotalSpace",
    FILE + "getUsableSpace",
    FILE + "isDirectory",
    FILE + "isFile",
    FILE + "lastModified",
    FILE + "length",
    FILE + "mkdir",
    FILE + "mkdirs",
    FILE + "normalizedList",
    FILE + "renameTo",
    FILE + "setExecutable(ZZ",
    FILE + "setLastModified",
    FILE + "setReadOnly",
    FILE + "setReadable(ZZ",
    FILE + "setWritable(ZZ"
  })
  public static Route onFile(File file) {
    return Gateway.isActive() ? routeOf(file.getPath()) : null;
  }

  @Forward(FILE + "createTempFile(Ljava/lang/String;Ljava/lang/String;Ljava/io/File;)")
  public static Route onTemporaryFile(String prefix, String suffix, File directory) {
    return routeOf(directory != null ? directory.getPath() : System.getProperty("java.io.tmpdir"));
  }

  @Forward({
    LINUX_PROVIDER + "getFileAttributeView",
    LINUX_PROVIDER + "readAttributes",
    PROVIDER + "checkAccess",
    PROVIDER + "copy",
    PROVIDER + "createDirectory",
    PROVIDER + "createLink",
    PROVIDER + "createSymbolicLink",
    PROVIDER + "exists",
    PROVIDER + "getFileStore(Ljava/nio/file/Path;",
    PROVIDER + "implDelete",
    PROVIDER + "isDirectory before 20",
    PROVIDER + "isExecutable since 22",
    PROVIDER + "isReadable since 22",
    PROVIDER + "isRegularFile before 20",
    PROVIDER + "isSameFile",
    PROVIDER + "isWritable since 22",
    PROVIDER + "move",
    PROVIDER + "newAsynchronousFileChannel",
    PROVIDER + "newByteChannel",
    PROVIDER + "newDirectoryStream",
    PROVIDER + "newFileChannel",
    PROVIDER + "readAttributesIfExists since 20",
    PROVIDER + "readSymbolicLink",
    "sun/nio/fs/AbstractFileSystemProvider.readAttributes",
    "sun/nio/fs/AbstractFileSystemProvider.setAttribute"
  })
  public static Route onProvider(Object provider, Path path) {
    return path == null ? null : onPath(path);
  }

  @Forward({"sun/nio/fs/UnixPath.toRealPath", "sun/nio/fs/UnixPath.toUri"})
  public static Route onPath(Path path) {
    return Gateway.isActive() ? routeOf(path.toString()) : null;
  }

  /** A path is resolved by the JVM of the service that watches it. */
  @Forward({
    "sun/nio/fs/LinuxFileSystem.newWatchService",
    "sun/nio/fs/UnixFileSystem.getFileStores",
    "sun/nio/fs/UnixUserPrincipals.lookupGroup",
    "sun/nio/fs/UnixUserPrincipals.lookupUser"
  })
  public static Route onFileSystem() {
    return Gateway.first();
  }

  /** A provider keeps a table of the file systems that were opened by their URI. */
  @Forward({
    "java/nio/file/FileSystems.getFileSystem",
    "java/nio/file/FileSystems.newFileSystem(Ljava/net/URI;Ljava/util/Map;L",
    "java/nio/file/Path.of(Ljava/net/URI;"
  })
  public static Route onUri(URI uri) {
    String scheme = uri == null ? null : uri.getScheme();
    boolean isOwn = "file".equalsIgnoreCase(scheme) || "jrt".equalsIgnoreCase(scheme);
    return scheme == null || isOwn ? null : Gateway.first();
  }

  /** Preferences lock their files with native code, and cache their values. */
  @Forward({
    "java/util/prefs/FileSystemPreferences.getSystemRoot",
    "java/util/prefs/FileSystemPreferences.getUserRoot"
  })
  public static Route onPreferences() {
    return Gateway.first();
  }

  /**
   * Puts the scratch file of an image stream on this machine. The program cannot learn its name,
   * and would otherwise forward hundreds of calls for each small image, as FastQC does for its
   * reports.
   */
  @FilterArgument({
    "javax/imageio/stream/FileCacheImageInputStream.<init>",
    "javax/imageio/stream/FileCacheImageOutputStream.<init>"
  })
  public static File scratchDirectory(File chosen) {
    if (chosen != null || !Gateway.isRemote()) {
      return chosen;
    }
    // Paths below /proc are never forwarded.
    File own = new File("/proc/self/root", Directories.localTemporary());
    return own.canWrite() ? own : null;
  }

  /** Returns whether a stream that is being constructed must open its file on rank 0. */
  public static boolean opensRemotely(Object stream, String path) {
    return routeOf(path) != null;
  }

  @Intercept(value = "java/io/FileInputStream.open(", when = "opensRemotely")
  public static void openInput(Object stream, String path) {
    Links.delegate(stream, Lines.callStatic(Job.first(), FileCalls.class, "newInput", path));
  }

  @Intercept(value = "java/io/FileOutputStream.open(", when = "opensRemotely")
  public static void openOutput(Object stream, String path, boolean appends) {
    Links.delegate(
        stream, Lines.callStatic(Job.first(), FileCalls.class, "newOutput", path, appends));
  }

  @Intercept(value = "java/io/RandomAccessFile.open(", when = "opensRemotely")
  public static void openRandomAccess(Object file, String path, int flags) {
    Links.delegate(
        file, Lines.callStatic(Job.first(), FileCalls.class, "newRandomAccess", path, flags));
  }

  static Object newInput(String path) throws IOException {
    return new FileInputStream(path);
  }

  static Object newOutput(String path, boolean appends) throws IOException {
    return new FileOutputStream(path, appends);
  }

  /** The flags are the private constants of {@code RandomAccessFile}. */
  static Object newRandomAccess(String path, int flags) throws IOException {
    boolean isReadOnly = (flags & 1) != 0;
    String sync = (flags & 4) != 0 ? "s" : (flags & 8) != 0 ? "d" : "";
    return new RandomAccessFile(path, isReadOnly ? "r" : "rw" + sync);
  }

  /** A stream on another JVM's descriptor stands for a stream of that JVM. */
  @Redirect("java/io/FileDescriptor.attach")
  public static void attach(FileDescriptor descriptor, Closeable stream) {
    if (Gateway.isActive() && Links.isForeign(descriptor)) {
      Node owner = Links.of(descriptor).owner;
      boolean isInput = stream instanceof FileInputStream;
      Links.delegate(stream, Lines.callStatic(owner, FileCalls.class, "wrap", descriptor, isInput));
    } else {
      attachHere(descriptor, stream);
    }
  }

  @Bridge("java/io/FileDescriptor.attach")
  private static native void attachHere(FileDescriptor descriptor, Closeable stream);

  static Object wrap(FileDescriptor descriptor, boolean isInput) {
    return isInput ? new FileInputStream(descriptor) : new FileOutputStream(descriptor);
  }
}
