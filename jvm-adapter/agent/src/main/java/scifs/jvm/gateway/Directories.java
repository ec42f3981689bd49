package scifs.jvm.gateway;

import java.io.File;
import java.io.FileInputStream;
import java.io.IOException;
import java.io.InputStream;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.InvalidPathException;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import scifs.jvm.job.Startup;
import scifs.jvm.runtime.heap.ServiceThread;

/** Decides which paths a JVM uses directly instead of through rank 0, and which are cached. */
final class Directories {
  private static final List<String> OF_MACHINE =
      List.of("/proc", "/sys", "/dev/null", "/dev/zero", "/dev/random", "/dev/urandom");

  /** These are below {@code /proc}, but name the job's descriptors and its working directory. */
  private static final List<String> OF_JOB = List.of("/proc/self/fd", "/proc/self/cwd");

  private static final List<String> DIRECT = new ArrayList<>(OF_MACHINE);
  private static final List<String> CACHED = new ArrayList<>();

  private static final List<String> MOUNTS = new ArrayList<>();

  /** Set while a thread of the adapter's works on this machine's files. */
  private static final ThreadLocal<Boolean> IS_BYPASSED = ThreadLocal.withInitial(() -> false);

  private static String localTemporary;

  private Directories() {}

  static void initialize() {
    localTemporary = System.getProperty("java.io.tmpdir");
    DIRECT.add(System.getProperty("java.home"));
    DIRECT.addAll(takePaths("scifs.local"));
    try {
      MOUNTS.addAll(mountPoints());
      DIRECT.addAll(MOUNTS);
      for (String directory : takePaths("scifs.cache")) {
        // These are compared with the paths of open files. Only rank 0 needs to have them.
        CACHED.add(new File(directory).getCanonicalPath());
      }
    } catch (IOException e) {
      throw ServiceThread.fail("cannot read the mount table", e);
    }
  }

  private static List<String> takePaths(String property) {
    List<String> paths = new ArrayList<>();
    for (String path : Startup.take(property, "").split("\n")) {
      if (!path.isEmpty()) {
        paths.add(Path.of(path).normalize().toString());
      }
    }
    return paths;
  }

  /** Returns the mount points of SciFS. */
  private static List<String> mountPoints() throws IOException {
    String table;
    try (InputStream in = new FileInputStream("/proc/self/mounts")) {
      table = new String(in.readAllBytes(), StandardCharsets.UTF_8);
    }
    List<String> paths = new ArrayList<>();
    for (String line : table.split("\n")) {
      String[] fields = line.split(" ");
      if (fields[2].equals("fuse.scifs")) {
        paths.add(fields[1].replace("\\040", " ").replace("\\134", "\\"));
      }
    }
    return paths;
  }

  /**
   * Returns whether each JVM uses its own machine's file. That never holds for a relative path,
   * which depends on the working directory of rank 0.
   */
  static boolean isDirect(String path) {
    String normal;
    try {
      normal = path.contains("/.") ? Path.of(path).normalize().toString() : path;
    } catch (InvalidPathException e) {
      // Rank 0 reports that.
      return isBypassed();
    }
    if (isBypassed()) {
      return true;
    }
    if (!isBelow(normal, DIRECT) || isBelow(normal, OF_JOB)) {
      return false;
    }
    return !Gateway.isRemote() || !isOnMount(normal) || !hasLink(path);
  }

  /** A symbolic link on a mount may lead to a file of rank 0, so that rank must follow it. */
  private static boolean hasLink(String path) {
    IS_BYPASSED.set(true);
    try {
      Path prefix = Path.of(path);
      while (prefix != null && !MOUNTS.contains(prefix.toString())) {
        if (Files.isSymbolicLink(prefix)) {
          return true;
        }
        prefix = prefix.getParent();
      }
      return false;
    } catch (InvalidPathException e) {
      // The operation itself reports that.
      return false;
    } finally {
      IS_BYPASSED.set(false);
    }
  }

  /** Runs an action for which all paths are direct. */
  static void bypass(Runnable action) {
    boolean wasBypassed = isBypassed();
    IS_BYPASSED.set(true);
    try {
      action.run();
    } finally {
      IS_BYPASSED.set(wasBypassed);
    }
  }

  static boolean isBypassed() {
    return IS_BYPASSED.get();
  }

  /** Returns this machine's directory for temporary files. */
  static String localTemporary() {
    return localTemporary;
  }

  static boolean isOnMount(String path) {
    return isBelow(path, MOUNTS);
  }

  /** Returns whether the user has declared a file immutable. The path must be canonical. */
  static boolean isCached(String path) {
    return isBelow(path, CACHED);
  }

  private static boolean isBelow(String path, List<String> directories) {
    for (String directory : directories) {
      if (!path.startsWith(directory)) {
        continue;
      }
      int end = directory.length();
      if (path.length() == end || path.charAt(end) == '/' || directory.equals("/")) {
        return true;
      }
    }
    return false;
  }
}
