package scifs.jvm.gateway;

import static java.nio.file.LinkOption.NOFOLLOW_LINKS;
import static java.nio.file.StandardCopyOption.ATOMIC_MOVE;
import static java.nio.file.StandardCopyOption.COPY_ATTRIBUTES;
import static java.nio.file.StandardCopyOption.REPLACE_EXISTING;
import static java.nio.file.StandardOpenOption.CREATE_NEW;
import static java.nio.file.StandardOpenOption.WRITE;

import java.io.File;
import java.io.IOException;
import java.io.InputStream;
import java.io.OutputStream;
import java.nio.channels.Channels;
import java.nio.file.AtomicMoveNotSupportedException;
import java.nio.file.CopyOption;
import java.nio.file.FileSystems;
import java.nio.file.Files;
import java.nio.file.LinkOption;
import java.nio.file.Path;
import java.nio.file.attribute.BasicFileAttributeView;
import java.nio.file.attribute.FileAttribute;
import java.nio.file.attribute.PosixFileAttributes;
import java.nio.file.attribute.PosixFilePermissions;
import java.util.ArrayList;
import java.util.List;
import java.util.Set;
import scifs.jvm.patch.Intercept;

/** The operations on two paths, for the case that one is used directly and one is rank 0's. */
public final class PathPairs {
  private PathPairs() {}

  public static boolean arePathsApart(Path source, Path target) {
    return Gateway.isRemote()
        && source.getFileSystem() == FileSystems.getDefault()
        && target.getFileSystem() == FileSystems.getDefault()
        && areApart(source.toString(), target.toString());
  }

  public static boolean areFilesApart(File source, File target) {
    return Gateway.isRemote() && areApart(source.getPath(), target.getPath());
  }

  private static boolean areApart(String source, String target) {
    // Rank 0 has the mounts too, and gets such a path only if it contains a symbolic link.
    boolean areOnMounts = Directories.isOnMount(source) && Directories.isOnMount(target);
    return !areOnMounts && Directories.isDirect(source) != Directories.isDirect(target);
  }

  /** The JDK's own copy between providers would lose the permissions, and refuse a link. */
  @Intercept(
      value = "java/nio/file/Files.copy(Ljava/nio/file/Path;Ljava/nio/file/Path;",
      when = "arePathsApart")
  public static Path copy(Path source, Path target, CopyOption[] options) throws IOException {
    List<CopyOption> chosen = List.of(options);
    LinkOption[] links =
        chosen.contains(NOFOLLOW_LINKS) ? new LinkOption[] {NOFOLLOW_LINKS} : new LinkOption[0];
    PosixFileAttributes attributes = Files.readAttributes(source, PosixFileAttributes.class, links);
    boolean replaces = chosen.contains(REPLACE_EXISTING);
    if (replaces && isSameFile(source, target)) {
      return target;
    }
    if (replaces) {
      Files.deleteIfExists(target);
    }
    if (attributes.isSymbolicLink()) {
      return Files.createSymbolicLink(target, Files.readSymbolicLink(source));
    }
    FileAttribute<?> mode = PosixFilePermissions.asFileAttribute(attributes.permissions());
    if (attributes.isDirectory()) {
      Files.createDirectory(target, mode);
    } else {
      copyContents(source, target, mode);
    }
    if (chosen.contains(COPY_ATTRIBUTES)) {
      Files.getFileAttributeView(target, BasicFileAttributeView.class)
          .setTimes(attributes.lastModifiedTime(), attributes.lastAccessTime(), null);
      Files.setPosixFilePermissions(target, attributes.permissions());
    }
    return target;
  }

  /** A link of rank 0 can lead to a mount, and replacing the target would destroy the source. */
  private static boolean isSameFile(Path source, Path target) throws IOException {
    return Files.exists(source)
        && Files.exists(target)
        && !Files.isSymbolicLink(target)
        && source.toRealPath().equals(target.toRealPath());
  }

  private static void copyContents(Path source, Path target, FileAttribute<?> mode)
      throws IOException {
    try (InputStream in = Files.newInputStream(source);
        OutputStream out =
            Channels.newOutputStream(
                Files.newByteChannel(target, Set.of(CREATE_NEW, WRITE), mode))) {
      in.transferTo(out);
    }
  }

  @Intercept(value = "java/nio/file/Files.move", when = "arePathsApart")
  public static Path move(Path source, Path target, CopyOption[] options) throws IOException {
    List<CopyOption> chosen = new ArrayList<>(List.of(options));
    if (!Files.isSymbolicLink(source) && isSameFile(source, target)) {
      return target;
    }
    if (chosen.contains(ATOMIC_MOVE)) {
      throw new AtomicMoveNotSupportedException(
          source.toString(), target.toString(), "Invalid cross-device link");
    }
    chosen.add(NOFOLLOW_LINKS);
    chosen.add(COPY_ATTRIBUTES);
    copy(source, target, chosen.toArray(new CopyOption[0]));
    Files.delete(source);
    return target;
  }

  @Intercept(value = "java/nio/file/Files.isSameFile", when = "arePathsApart")
  public static boolean haveSameRealPath(Path first, Path second) throws IOException {
    return first.toRealPath().equals(second.toRealPath());
  }

  /** Fails as a rename between two file systems does. */
  @Intercept(value = "java/io/File.renameTo", when = "areFilesApart")
  public static boolean rename() {
    return false;
  }
}
